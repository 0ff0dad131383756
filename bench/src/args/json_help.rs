//! The end of each benchmark's `--help`, which describes its JSON.

/// For a benchmark whose results are rows.
pub(super) fn rows(scenarios: &str) -> String {
    format!("{ROWS}\n\n{scenarios}")
}

/// For `load`.
pub(super) fn load() -> String {
    let header =
        "Each request has 8 extra bytes: `ECHO` and the size of the reply that it asks for.";
    format!("{header}\n\n{}\n\n{TRACE}", rows("The scenario is `cluster` or `floor`."))
}

const ROWS: &str = "\
The JSON is an array of rows with these keys:
  scenario           see below
  payload, requests, clients, outstanding (per client)
  mean_us, p50_us, p99_us, max_us, requests_per_s
  payload_mb_per_s   bytes of requests and replies per second, in units of 10^6
  cpu_s_per_million  CPU seconds per million requests, null for the floor: guests and
                     host_agents (both null with `load --dir`), and load (this process)";

const TRACE: &str = "\
With --trace, one object per payload follows the rows:
  payload, traced      the payload and the number of traced requests
  missing, not_rising  requests left out because a timestamp is missing or out of order
  own_votes            requests for which V is R (see the legend of the printed table)
  hops                 an array of hop (its name), mean_us, p50_us, p99_us, share (of the total)
  whole                the total: mean_us, p50_us, p99_us; the means of the hops add up to it
  servers              an array of server, decisive_replies, decisive_votes, replies, and reply
                       (mean_us, p50_us, p99_us from submission to this server's reply)";

pub(super) const TARGETS: &str = "\
The scenarios are `cluster` and `floor`; `f dead`, `f dead, the sequencer among them` and
`f dead, the next in turn`; `disk` alternating with `process`; and `signatures` alternating with
`MACs`.";

pub(super) const SCALE: &str = "A scenario is, for example, `5 servers`.";

pub(super) const FAULTY: &str = "\
The scenario is `cluster` or, for example, `faulty sequencer, 3 of 3 servers`. Each row also has
`platform`, as in `bench plot`.";

pub(super) const PLOT: &str = "\
The scenario is `cluster`, or one of `bench faulty` or `bench scale`. Loads with many outstanding
requests send more than --requests. With --wall vm, `, under KVM` or `, emulated` follows.

Each row also has `platform`: difato (its version), processor, cores, kernel, and with --wall vm
qemu, accelerator (`kvm` or `tcg`) and guest_kernel, which are otherwise null. With --dir, it
describes the client's machine.";

pub(super) const STEADY: &str = "The scenario is `steady`.";

pub(super) const FAIRNESS: &str = "\
The scenarios are `MACs, alone`, `MACs, beside a flood` and `MACs, others instead of a flood`; the
same with `repeats` for `a flood`; and all of them with `signatures` for `MACs`.";

pub(super) const FAILOVER: &str = "\
A scenario is, for example, `gap after the death of the sequencer's host agent`. Here `requests`
counts the kills, and the times are gaps between two answers.";

pub(super) const COST: &str = "\
The JSON is an array with one object per load:
  f, payload, clients, outstanding, requests_per_s, calculated_per_s
  guests_us, host_agents_us  CPU time per request of each server, the sequencer first
  clients_us                 the same for this process";

pub(super) const SANDBOX: &str = "\
The JSON is an array with one object per load:
  p50_ratio, rate_ratio  sandbox / no wall: median, low and high (the quartiles) of the rounds
  sandbox, no_wall       rows as in `bench load`, of all rounds together";

pub(super) const ATTACKS: &str = "\
The JSON is an array with one object per attack:
  attack                its name
  share                 requests/s as a fraction of the rate without the attack
  terms                 sequencer changes during the attack
  unanswered            requests that missed their deadline
  ignored               messages that honest clients rejected
  attacked, fault_free  rows as in `bench load`";

pub(super) const RIVALS: &str = "\
The JSON is an array with one object per protocol and f:
  protocol, f, servers, trusted, hops, with_f_plus_1_faulty, pause_ms
  one_client, many_clients  requests, p50_us, requests_per_s, messages_per_request, and
                            delta_us (null except for Streamlet)";

pub(super) const COORDINATION: &str = "\
The JSON is an array with one object per line of the tables. `workload` is the name:
  most workloads   operations, p50_us, p99_us, max_us, per_s, client_cpu_us (per operation),
                   and without --dir servers_cpu_us (per operation)
  idle             clients, waiters, one_each_cpu_ms_per_s, all_cpu_ms_per_s (of all servers)";

pub(super) const ENTRIES: &str = "\
The JSON is an array with one object per line of the tables, each with `workload` and `entries`:
  random-write     operations, p50_us, p99_us, max_us, per_s, client_cpu_us (per operation)
  prefix           the same
  random-write-64  also checkpoints (how many its writes cause at least)
  memory           guest_mib, host_agent_mib (without mapped files), guest_peak_resident_mib
  restart          ms";

pub(super) const FULL: &str = "\
The JSON is an array with one object per cluster, named by `workload`: operations, p50_us, p99_us,
max_us, per_s, client_cpu_us (per operation), percent_of_empty (of that cluster's per_s).";

pub(super) const ENCRYPTED: &str = "\
The JSON is an array with one object per `workload`:
  figure            what is compared: p50_us, per_s or ms
  plain, encrypted  its median over the rounds
  ratio, low, high  encrypted / plain: the median and the quartiles of the rounds
  met               whether the ratio keeps its target, which is in at_most or at_least";
