#!/usr/bin/env bash
# Stands in for a C compiler and for `ar` where `cargo check` needs neither: it only makes the files that they would write.
previous=''
for argument in "$@"; do
    if [ "$previous" = -o ] || [[ $argument == *.a ]]; then
        touch "$argument"
    fi
    previous=$argument
done
