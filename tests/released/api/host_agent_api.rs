//! The public API of the crate `host-agent` at 937869b.

items! {
    host_agent: AgentError Host HostConfig Input Level MAX_STRANGERS Now Options PeerFault Turn
        agent canary host lines run;
    host_agent::agent: AgentError Options run;
    host_agent::host: Host HostConfig Input Now PeerFault Turn;
    host_agent::lines: Lines;
}

structs! {
    host_agent::Options: (dir id);
    host_agent::HostConfig: (order_keys exchange lease_clock);
    host_agent::Now: (wall mono raw);
    host_agent::Turn: (more full);
}

enums! {
    host_agent::AgentError: Config(0) Keys(path why) Running(id folder) File(path error)
        Registers(path why) Over(id folder) Listen(id address path error)
        Rollback(peer id theirs ours path) System(what error);
    host_agent::Input: Guest AtDoorbell(0) PeerUp(0) PeerDown(0) PeerFrame(0 1) Tick Floor(0 1)
        Greet Synced(0);
    host_agent::PeerFault: Malformed(0) Rollback(theirs ours) Over(floor);
    host_agent::Level: Info Error;
}

methods! {
    host_agent::lines::Lines: write;
}
