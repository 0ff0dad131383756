//! The public API of the crate `shared-registers` at 937869b.

items! {
    shared_registers: bell canary channel checkpoint cluster codec crypto host_side ids layout
        limits link order record words;
    shared_registers::bell: connect listen;
    shared_registers::channel: Channel ChannelError Event NONCE_BYTES Party;
    shared_registers::checkpoint: Claims;
    shared_registers::cluster: ClientAuth ClientKeys Cluster ConfigError Durability GuestKeys
        HostKeys Limits MAX_SPIN_US OperatorKeys Paths PeerKey Retired RetiredServer ServerAddresses
        Timing decode load_keys names parse_keys;
    shared_registers::cluster::names: find from_text look_up name_of to_text;
    shared_registers::codec: Malformed Put Reader;
    shared_registers::crypto: ClusterId DIGEST_BYTES Digest FrameKey MAC_BYTES Mac MacKey PublicKey
        SIGNATURE_BYTES Secret TAG_BYTES;
    shared_registers::host_side: Counter Frame HostRegisters ReopenError StreamFull Sync Taken;
    shared_registers::ids: Batch ClientId Micros OrderId OrderNumber Position Seq ServerId Term;
    shared_registers::layout: DropReason FRAME_HEADER_BYTES FRAME_MAGIC Geometry HEADER_BYTES
        LayoutError LinkState READ_MAGIC SET SYNC_FAILED VERSION WRITE_MAGIC floor_from_word
        floor_to_word floor_word hint_word is_retired read stream_word waits_in_words write;
    shared_registers::layout::read: ARRIVING BOOT CHANGED CLEAN CLIENT_SLOTS CLUSTER CONSUMED
        COPIED_AT COPIED_SEQ COUNTERS COUNTERS_LEN DROPS DROP_ORDERS DROP_REASON DROP_SEQ DURABLE
        EXPOSED_AT EXPOSED_SEQ FIRST_AT FIRST_SEQ FLOORS HINTS HINT_WORDS HOST_NAP INCARNATION
        LOST_AT MAGIC RECOVERING RING_BYTES SAYS_SYNCED SERVER SILENCE STABLE_AT STABLE_SEQ STATE
        STREAMS STREAM_FULL STREAM_WORDS TAKES_PATHS VERSION WAITS;
    shared_registers::layout::write: GUEST_NAP HEAD HEEDS MAGIC VERSION WANTS_SYNC;
    shared_registers::limits: CLAIMS_HELD LINK_READ_BYTES LINK_SEND_BYTES MAX_CLIENTS
        MAX_FRAMES_PER_TURN MAX_ORDERS_PER_BATCH MAX_PATH MAX_PAYLOAD_BYTES MAX_PLACE MAX_RECORDS
        MAX_RING_BYTES MAX_SERVERS MIN_RING_BYTES POPULATED_BYTES RECLAIM_AHEAD RegisterLimits
        SOFT_BATCH_BYTES SYNC_AHEAD;
    shared_registers::link: Link LinkError Party;
    shared_registers::order: ORDER_HEADER_BYTES ORDER_WEIGHT OrderKey OrderView Proof SIGNED digest
        mac parent to_sign weight;
    shared_registers::record: ACCEPT Accept Body CHANGE Change Checkpoint HAS_CHECKPOINT HAS_VOTE
        HEADER_BYTES PROPOSE Propose Reason Record Stamp Vote claims proposes;
    shared_registers::words: Doorbell MappedReadOnly MappedReadWrite News Ring SigbusGuard VecWords
        Words WordsMut explain_bus_errors padded;
}

structs! {
    shared_registers::cluster::ConfigError: (0);
    shared_registers::cluster::Timing: (resend_ms change_ms change_cap_ms host_down_ms exchange_ms
        spin_us);
    shared_registers::cluster::Limits: (max_payload_bytes ring_bytes write_ring_bytes window
        retain_messages retain_bytes durability client_rate);
    shared_registers::cluster::ServerAddresses: (id trusted payload);
    shared_registers::cluster::PeerKey: (server key);
    shared_registers::cluster::HostKeys: (orders publics links);
    shared_registers::cluster::GuestKeys: (replies publics operator forwards);
    shared_registers::cluster::ClientKeys: (signing orders replies);
    shared_registers::cluster::OperatorKeys: (replies);
    shared_registers::cluster::Retired: (retired);
    shared_registers::cluster::RetiredServer: (id below);
    shared_registers::codec::Malformed: ();
    shared_registers::crypto::Digest: (0);
    shared_registers::crypto::Mac: (0);
    shared_registers::crypto::ClusterId: (0);
    shared_registers::host_side::Frame: (seq drops body);
    shared_registers::host_side::StreamFull: (0);
    shared_registers::ids::ServerId: (0);
    shared_registers::ids::ClientId: (0);
    shared_registers::ids::Term: (0);
    shared_registers::ids::Batch: (0);
    shared_registers::ids::OrderNumber: (0);
    shared_registers::ids::Seq: (0);
    shared_registers::ids::Micros: (0);
    shared_registers::ids::Position: (writer seq);
    shared_registers::ids::OrderId: (client session count);
    shared_registers::layout::Geometry: (n server cluster limits);
    shared_registers::limits::RegisterLimits: (max_payload_bytes ring_bytes write_ring_bytes);
    shared_registers::order::OrderKey: (shared public);
    shared_registers::order::OrderView: (id digest proof payload);
    shared_registers::record::Propose: (term batch evidence orders);
    shared_registers::record::Vote: (upto chain);
    shared_registers::record::Checkpoint: (term batch digest cut);
    shared_registers::record::Accept: (term vote checkpoint);
    shared_registers::record::Change: (term reason);
    shared_registers::record::Stamp: (writer seq time elapsed incarnation seen);
    shared_registers::record::Record: (stamp body);
    shared_registers::words::Ring: (base bytes);
}

enums! {
    shared_registers::channel::Party: Host(0) Guest(0) Client(0) Operator;
    shared_registers::channel::ChannelError: NotOurs Unknown BadMac TooLong;
    shared_registers::channel::Event: Established(0) Frame(0);
    shared_registers::cluster::ClientAuth: Mac Signature;
    shared_registers::cluster::Durability: Process Disk;
    shared_registers::host_side::Counter: Proposes Accepts Changes AdmittedBytes OrderMacFailed
        DroppedUnacknowledged DroppedStale BadHead RecordFramesSent RecordFramesReceived
        RecordsDuplicate RecordsOutOfOrder LinkBytesSent LinkBytesReceived LinkRefused LinkUps
        Checkpoints Jumps EarlierIncarnation Dropped;
    shared_registers::host_side::Taken: Nothing Frame(0) Garbage;
    shared_registers::host_side::ReopenError: Layout(0) Damaged(writer seq) Missing(writer seq)
        Header Recovering;
    shared_registers::layout::DropReason: Framing Malformed Number TooLarge UnknownClient OrderMac
        Change;
    shared_registers::layout::LinkState: Never Up Lost;
    shared_registers::layout::LayoutError: Size(actual expected) Magic Version(0) Other;
    shared_registers::link::LinkError: Closed Io(0) Channel(0);
    shared_registers::order::Proof: Mac(0) Signature(0);
    shared_registers::record::Reason: Order(0) Batch Dead HostDown Follow Slow;
    shared_registers::record::Body: Propose(0) Accept(0) Change(0);
}

methods! {
    shared_registers::channel::Channel: dial accept is_open peer receive next buffered;
    shared_registers::checkpoint::Claims: new stable count count_lowest says_something adopt
        waiting;
    shared_registers::cluster::Cluster: new load parse id n geometry server payload_addresses
        client;
    shared_registers::cluster::Retired: load;
    shared_registers::cluster::Paths: dir cluster_toml keys host_keys guest_keys client_keys
        operator_keys registers read_file fresh retired write_file snapshots run bell logs;
    shared_registers::codec::Reader: new bytes u8 u16 u32 u64 left end;
    shared_registers::crypto::Digest: of;
    shared_registers::crypto::Secret: new bytes mac_key;
    shared_registers::crypto::MacKey: mac verify derive;
    shared_registers::crypto::FrameKey: seal open;
    shared_registers::crypto::PublicKey: new bytes verify;
    shared_registers::host_side::Counter: dropped;
    shared_registers::ids::ServerId: index all;
    shared_registers::ids::ClientId: index;
    shared_registers::ids::Term: sequencer next;
    shared_registers::ids::Batch: next;
    shared_registers::ids::OrderNumber: next;
    shared_registers::ids::Seq: next;
    shared_registers::ids::Micros: from_ms plus since;
    shared_registers::layout::DropReason: ALL;
    shared_registers::layout::Geometry: read_bytes kept_bytes synced_word client_slot write_bytes
        read_file_bytes write_file_bytes stream_ring frame_ring max_records max_record_bytes check;
    shared_registers::limits::RegisterLimits: soft_batch_bytes max_body_bytes checkpoint_weight;
    shared_registers::order::OrderKey: verify;
    shared_registers::order::OrderView: decode;
    shared_registers::record::Checkpoint: height;
    shared_registers::record::Body: decode decode_front;
    shared_registers::record::Record: change encode decode;
    shared_registers::words::SigbusGuard: new faulted;
    shared_registers::words::VecWords: new;
    shared_registers::words::MappedReadOnly: map;
    shared_registers::words::MappedReadWrite: map map_synced sync_range;
    shared_registers::words::News: ELSE ALL of has;
}
