//! The public API of the crate `rivals` at 937869b.

items! {
    rivals: bench bft2f canary client config crypto demo erratic limits message processes server
        streamlet;
    rivals::bench: LoadResult MANY_CLIENTS Measurement Method measure;
    rivals::bft2f: messages versions;
    rivals::bft2f::messages: Bft2fMessage CatchUp CheckpointVote Decision Heartbeat NewView
        PrePrepare Prepare Prepared StableState ViewChange chain;
    rivals::bft2f::versions: ForkProof Version VersionVector;
    rivals::client: RivalClient SubmitError;
    rivals::config: Protocol RivalConfig;
    rivals::crypto: Hash KeySeed Keys Signable Signed;
    rivals::demo: DemoOptions Line Show run;
    rivals::erratic: Erratic damage;
    rivals::limits: COMPARED_DIGESTS EPOCH_WINDOW KEPT_VERSIONS KNOWN_SIGNATURES LOG_INTERVALS
        MAX_BATCH_BYTES MAX_CHAIN_BYTES MAX_CLIENTS MAX_DOUBLINGS MAX_F MAX_HELLO_BYTES
        MAX_LATE_MESSAGES MAX_MESSAGE_BYTES MAX_PAYLOAD_BYTES MAX_STRANGERS MAX_UNSENT_BYTES
        NUMBER_WINDOW PAGE PIPELINE READ_BYTES;
    rivals::message: Message Reply Request RequestBatch decode encode request_id;
    rivals::processes: Launcher RunError serve;
    rivals::server: CommittedBatch Effects Execution Head Note Progress Recipient RivalServer start;
    rivals::streamlet: messages;
    rivals::streamlet::messages: Block Fetch Header NotarizedBlock Segment StreamletMessage Vote;
}

structs! {
    rivals::bench::Method: (time sync);
    rivals::bench::LoadResult: (requests p50_us requests_per_s messages_per_request delta_us);
    rivals::bench::Measurement: (servers one_client many_clients pause_ms);
    rivals::bft2f::messages::Prepare: (view number batch);
    rivals::bft2f::messages::PrePrepare: (prepare batch);
    rivals::bft2f::messages::Prepared: (view batch prepares);
    rivals::bft2f::messages::Decision: (previous batch version commits);
    rivals::bft2f::messages::CheckpointVote: (number state);
    rivals::bft2f::messages::StableState: (snapshot last votes);
    rivals::bft2f::messages::ViewChange: (view version last prepared);
    rivals::bft2f::messages::NewView: (view changes);
    rivals::bft2f::messages::Heartbeat: (view active committed stable stalled versions proofs);
    rivals::bft2f::messages::CatchUp: (state decisions);
    rivals::bft2f::versions::Version: (view number digest);
    rivals::bft2f::versions::ForkProof: (0 1);
    rivals::config::RivalConfig: (protocol f clients genesis delta view_timeout
        checkpoint_interval);
    rivals::crypto::Hash: (0);
    rivals::crypto::KeySeed: (0);
    rivals::demo::Line: (text json);
    rivals::message::Request: (count payload accepted);
    rivals::message::Reply: (client count order result version);
    rivals::message::RequestBatch: (time requests);
    rivals::server::Effects: (records replaces_disk messages notes);
    rivals::server::Head: (number digest order);
    rivals::server::CommittedBatch: (previous head time executed);
    rivals::server::Execution: (order id payload result);
    rivals::server::Progress: (head round leader invalid tip versions);
    rivals::streamlet::messages::Block: (epoch parent batch);
    rivals::streamlet::messages::Header: (height epoch hash parent);
    rivals::streamlet::messages::Vote: (epoch block);
    rivals::streamlet::messages::NotarizedBlock: (block votes);
    rivals::streamlet::messages::Segment: (blocks tip);
    rivals::streamlet::messages::Fetch: (tip above);
}

enums! {
    rivals::bft2f::messages::Bft2fMessage: PrePrepare(0) Prepare(0) Commit(0) Checkpoint(0)
        ViewChange(0) NewView(0) Heartbeat(0) CatchUp(0);
    rivals::client::SubmitError: Busy TooLarge;
    rivals::config::Protocol: StreamletCrash StreamletByzantine Bft2f;
    rivals::message::Message: Request(0) Reply(0) Streamlet(0) Bft2f(0);
    rivals::processes::RunError: BadOptions(0) Failed(0) Interrupted Io(0) Damaged(0) Submit(0);
    rivals::server::Recipient: Servers Server(0) Client(0);
    rivals::server::Note: Voted(0) Notarized(0) Contradicted(0) Committed(0) Restored(0) Stable(0)
        EnteredView(0) Refused(0) Convicted(0);
    rivals::streamlet::messages::StreamletMessage: Propose(0) Vote(0) Notarized(0) Fetch(0);
}

methods! {
    rivals::bench::Method: warm_up kills;
    rivals::bft2f::versions::ForkProof: liar is_valid;
    rivals::bft2f::versions::VersionVector: add newest proofs;
    rivals::client::RivalClient: new submit deadline poll receive versions compare;
    rivals::config::Protocol: ALL name is_byzantine;
    rivals::config::RivalConfig: new n quorum epochs epoch_at end_of leader primary;
    rivals::crypto::KeySeed: public;
    rivals::crypto::Keys: ed25519 simulated id config;
    rivals::erratic::Erratic: new distort;
    rivals::message::RequestBatch: hash;
    rivals::processes::Launcher: new;
    rivals::server::Recipient: each;
    rivals::streamlet::messages::Block: vote;
}
