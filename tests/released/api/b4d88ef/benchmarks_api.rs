//! The public API of the crate `benchmarks` at b4d88ef, beyond the earlier lists.

items! {
    benchmarks: args floor_node run;
    benchmarks::args: BenchArgs;
    benchmarks::floor_node: FloorNodeArgs run;
}
