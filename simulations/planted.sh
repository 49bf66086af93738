#!/bin/sh
# Compiles the crates of the workspace with the deliberate mistakes that the simulator has to find (docs/contributing/simulator.md):
#   RUSTC_WORKSPACE_WRAPPER=simulations/planted.sh cargo build --profile sim -p shoal-simulations
exec "$@" --cfg planted
