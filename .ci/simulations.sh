# Plays seeds and scenes in the simulator. .ci/run reads this file.

# The simulator has a clock of its own, so it takes only the processor time that the tests leave.
a_few_seeds() {
    renice --priority 19 --pid $$ >/dev/null
    local built=${SHOAL_CI_PROGRAMS:-$built}
    one_smoke_seed
    few_mixed_seeds
    "$built/shoal-sim" sweep churn --seeds 1..2 --once
    "$built/shoal-sim" sweep years --seeds 1..1 --once
    "$built/shoal-sim" sweep keys --seeds 1..3 --once
    "$built/shoal-sim" sweep keys --seeds 155..155 --once
    "$built/shoal-sim" sweep within-limit --seeds 1..5 --once
}

# It is played twice, in fresh processes: whatever goes around the World shows as a difference.
one_smoke_seed() {
    "$built/shoal-sim" sweep smoke --seeds 6..6
}

# Random features together. The first seed is played twice.
few_mixed_seeds() {
    "$built/shoal-sim" sweep mixed --seeds 1..1
    "$built/shoal-sim" sweep mixed --seeds 2..5 --once
}

# The simulator has a clock of its own, so it takes only the processor time that the other checks leave.
simulations() {
    renice --priority 19 --pid $$ >/dev/null
    stage "optimised simulator" optimised_simulator
    local built="$optimised/debug"
    stage "seeds" seeds
    stage "mixed, a whole round" mixed_seeds
    stage "churn" churn_seeds
    stage "years" years_seeds
    stage "keys" keys_seeds
    stage "scenes" scenes
}

# Two hundred more, of all scenarios, which take less than ten minutes.
seeds() {
    "$built/shoal-sim" meta
    "$built/shoal-sim" sweep smoke --seeds 7..20
    "$built/shoal-sim" sweep smoke --seeds 21..150 --once
    "$built/shoal-sim" sweep overload --seeds 1..5 --once
    "$built/shoal-sim" sweep overload --seeds 6..6
    "$built/shoal-sim" sweep upstreams --seeds 1..2
    "$built/shoal-sim" sweep upstreams --seeds 3..44 --once
    "$built/shoal-sim" sweep cuts --seeds 1..1
    "$built/shoal-sim" sweep cuts --seeds 2..6 --once
    "$built/shoal-sim" sweep within-limit --seeds 6..300 --once
    "$built/shoal-sim" sweep concurrent --seeds 1..4
    "$built/shoal-sim" sweep tunnels --seeds 1..1
    "$built/shoal-sim" sweep tunnels --seeds 2..4 --once
    "$built/shoal-sim" sweep documents --seeds 1..1
    "$built/shoal-sim" sweep documents --seeds 5..10 --once
    "$built/shoal-sim" sweep crashing-change --seeds 1..4 --once
    "$built/shoal-sim" sweep cache --seeds 3..3 --once
    "$built/shoal-sim" sweep cache --seeds 5..6
    "$built/shoal-sim" sweep stampede --seeds 1..1
    "$built/shoal-sim" sweep stampede --seeds 2..4 --once
    "$built/shoal-sim" sweep queue --seeds 1..1
    "$built/shoal-sim" sweep queue --seeds 2..4 --once
    "$built/shoal-sim" sweep usage --seeds 1..1
    "$built/shoal-sim" sweep usage --seeds 2..4 --once
    # Only once: its keys do not come from the seed.
    "$built/shoal-sim" sweep acme --seeds 1..1 --once
}

# A whole round, which meets every pair of features. That takes an optimised simulator.
mixed_seeds() {
    optimised_simulator
    "$optimised/debug/shoal-sim" sweep mixed --seeds 1..300 --once
}

# Nodes come and go on networks that work only in part.
churn_seeds() {
    optimised_simulator
    "$optimised/debug/shoal-sim" sweep churn --seeds 1..300 --once
}

# Rotations, lock-outs and returning nodes.
years_seeds() {
    optimised_simulator
    "$optimised/debug/shoal-sim" sweep years --seeds 1..100 --once
}

# Imports, withdrawals, rotations and restores.
keys_seeds() {
    optimised_simulator
    "$optimised/debug/shoal-sim" sweep keys --seeds 1..300 --once
}

# What operators can have played, once or twice each.
scenes() {
    local scene
    "$built/shoal-sim" sweep partition --seeds 1..1
    for scene in islands region-loss rolling cold-start reloads lower-limits hot-key moving-demand far-away clocks full-disks written-alone; do
        "$built/shoal-sim" sweep "$scene" --seeds 1..2 --once
    done
    printf '%s\n' strangers invented-keys store moved-endpoints slow-disks forgetful-disks spike bans |
        xargs -P 2 -I '{}' "$built/shoal-sim" sweep '{}' --seeds 1..1 --once
    "$built/shoal-sim" membership --seed 1 --nodes 12
    "$built/shoal-sim" limits --seed 1
}

# planted_mistakes [NAME…]: builds a simulator from a copy of the source with the deliberate mistakes, and has it find them.
planted_mistakes() (
    local copy="$target/planted/source" optimised="$target/planted/build"
    use_build_of_whole_run
    cargo test --locked --workspace --no-run --test determinism
    rm -rf "$copy"
    "$built/shoal-sim" plant "$copy"
    cd "$copy"
    optimised_simulator
    "$optimised/debug/shoal-sim" mistakes "$@"
)

# Everything that reads bytes of peers, for a moment each: what a change has just broken shows in seconds.
fuzzing() {
    "$built/shoal-sim" fuzz --seconds 1
}
