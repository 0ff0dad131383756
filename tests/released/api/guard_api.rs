//! The public API of the crate `guard` at 937869b.

items! {
    guard: GuardError Level Options become_guest read_file run;
    guard::read_file: Streams attach open_regular;
}

structs! {
    guard::Options: (dir id rejuvenate command);
}

enums! {
    guard::GuardError: Config(0) Period(period servers) NeverRan(program) CannotRun(program source)
        Parent(0) System(what source);
    guard::Level: Info Warn;
}

methods! {
    guard::GuardError: exit_code;
}
