//! The public API of the crate `protocol` at 937869b.

items! {
    protocol: application bodies canary client_session guest history ignored ledger limits listener
        messages news oracle pool reader replica roster signing snapshot trace transfer;
    protocol::application: Application Bytes ClientId Delivered EchoSized KeyValue Log
        MAX_PREVIEW_BYTES Malformed Micros OrderId OrderNumber UNNAMED by_name;
    protocol::bodies: EncodeBody PATH_STEP_BYTES encode_paths;
    protocol::client_session: ClientSession Counters Failure HELD_BYTES_PER_SERVER Input
        MAX_IN_FLIGHT Output ServerResponse SessionConfig Ticket Unanswered;
    protocol::guest: Action Applications Command Config Connection Counters Event Guest NotRestored
        Note Read port registers;
    protocol::guest::port: Connections Port Results Watch start status;
    protocol::guest::registers: DropNotice GuestRegisters HostHint Next Reclaimed WriteFull;
    protocol::history: History Kept;
    protocol::ignored: Ignored;
    protocol::ledger: KeptReply Last Ledger Verdict judge;
    protocol::limits: ABANDONED_US ACTIONS_HELD ANSWERS_HELD ANSWER_BYTES_HELD BATCHES_NEAR
        BYTES_PER_CLIENT_TURN BYTES_PER_WORK_US CLIENTS_PER_PART CLIENT_BYTES_PER_US
        CLIENT_SIGNATURE_US DECISIONS_KEPT DELIVERIES_MARKED DELIVERIES_PER_TURN DIRECT_BYTES
        DIRECT_ORDERS DIRECT_TOTAL_BYTES DISTRUSTED_TURN DROP_BACKOFF_US EARLY_ORDERS
        ECHO_REPLY_BYTES FETCH_AHEAD FORWARDED_AT_ONCE FORWARDED_AT_ONCE_BYTES FORWARDED_BYTES
        FORWARDED_ORDERS FORWARD_AGAIN_US FRAMES_QUEUED FRAME_BYTES_QUEUED HALVE_AFTER_DELIVERIES
        HELD_BYTES_PER_SERVER HINTS_EVERY HOST_STILL KEPT_REPLIES KEPT_REPLY_BYTES
        KEPT_REPLY_TOTAL_BYTES KV_BYTES LAST_PART LEAST_WAITS LOADED_AT_ONCE LONGEST_IN
        LONGEST_WAITS MAX_CREDIT_BYTES MAX_CREDIT_MESSAGES MAX_IN_FLIGHT MAX_MANIFEST_BYTES
        MAX_PARTS MAX_PART_BYTES MAX_ROTATIONS MAX_SLOT_BYTES MAX_SNAPSHOT_BYTES NEWS_KEPT
        NEWS_PAUSE ORDERS_PER_CLIENT_TURN ORDER_WORK_US OWN_END_KEPT OWN_END_OVER
        OWN_FRAMES_IN_FLIGHT PACE_DOUBLINGS PACE_FORGIVEN PACE_JUDGED_EVERY PACE_SPAN PACE_WINDOW
        PENDING_SNAPSHOTS PIECES_IN_FLIGHT PIECE_BYTES PIPELINE PROPOSALS_TIMED READ_WITHIN
        RECORDS_PER_PASS REMIND_PART REPEATED RESENDS_BEFORE_DOUBT SAME_BEFORE_DOUBT
        SAMPLED_BEHIND_BYTES SAMPLED_BEHIND_SIGNED SEGMENT_BYTES SEGMENT_MESSAGES
        SIGNATURES_PER_BATCH SIGNATURE_WORK_US SIGNED_TOGETHER SIGN_ALONE_FOR SMALL_REPLY_BYTES
        STARVED_TIMES SYNC_PATIENCE TERMS_AHEAD TRACE_PAGE_POINTS TRACE_POINTS TURNS_PER_BATCH
        TURN_WITHIN UNASKED_BYTES UNASKED_REPLY WAITS_KEPT WAITS_OF_EACH WAITS_TOLERATED
        WINDOW_BYTES WINDOW_CHECKPOINTS WINDOW_MESSAGES bytes_in_flight heard_every note_every;
    protocol::listener: Counters Delivered HELD_BYTES_PER_SERVER Input Listener ListenerConfig
        Output Start WINDOW_BYTES WINDOW_MESSAGES;
    protocol::messages: Body CatchingUp Credit DELIVERY_COST_BYTES Delivery Held OrderMessage
        PathNode Refusal Reply ServerFrame StableAt Stage Status ToClient ToGuest ToServer decode
        decode_to_guest decode_to_server encode encode_into max_frame_bytes;
    protocol::news: News Tally;
    protocol::oracle: Choose ClaimsAre Compared Difference FullReading MakeApplication Streams;
    protocol::pool: Held Offered Pool Source;
    protocol::reader: Base CommittedBatch Mark ReadOrder Reader RecordEffect Start TermState
        WriterStart;
    protocol::replica: Config Input Lookup Queue Replica;
    protocol::roster: Conflict Directory FormerKeys Member Roster SealingKey slots;
    protocol::roster::slots: Notice Standing Table decode encode load standings;
    protocol::signing: CheckedOrder Forged SigningKey Verifier;
    protocol::snapshot: Content Entry Kind Manifest Part Recorder Snapshot restore_application;
    protocol::trace: Moment Point Points;
    protocol::transfer: Fetch FetchConfig Progress answer;
}

structs! {
    protocol::application::Delivered: (order id time payload);
    protocol::application::Log: ();
    protocol::application::EchoSized: ();
    protocol::client_session::SessionConfig: (client n f cluster order_keys signing signs session
        leap resend fetch note_every rate max_in_flight max_payload_bytes);
    protocol::client_session::Ticket: (0);
    protocol::client_session::Unanswered: (ticket id said alike sent agreed);
    protocol::client_session::Counters: (orders resends fetches replies sessions signed);
    protocol::guest::Read: (more damaged);
    protocol::guest::Config: (replica verifier exchange silence records_at_once stores);
    protocol::guest::Counters: (orders_forged forwards_known not_at_work subscriptions_refused
        times_behind snapshots_restored snapshot_bytes_fetched snapshot_lies frames_written
        frames_given_up);
    protocol::guest::registers::HostHint: (state silence);
    protocol::guest::registers::DropNotice: (drops seq reason orders);
    protocol::guest::registers::WriteFull: ();
    protocol::guest::registers::Reclaimed: ();
    protocol::history::Kept: (id digest time payload);
    protocol::ignored::Ignored: (late stray wrong unknown unconfirmed garbage bad_macs floods term);
    protocol::ledger::KeptReply: (count order digest body);
    protocol::listener::ListenerConfig: (n f cluster from fetch);
    protocol::listener::Delivered: (order id time payload);
    protocol::listener::Counters: (delivered fetches resubscribed late duplicate beyond_credit
        left_out beyond_hold wrong unknown);
    protocol::messages::OrderMessage: (id digest payload macs signature);
    protocol::messages::Reply: (session count order digest term body);
    protocol::messages::Delivery: (order id digest time payload);
    protocol::messages::Status: (id host_up term committed delivered chain stable window rings held
        catching_up counters);
    protocol::messages::StableAt: (term batch order);
    protocol::messages::Held: (history snapshot orders);
    protocol::messages::CatchingUp: (stage parts bytes from);
    protocol::news::News: (upto preview);
    protocol::oracle::Difference: (from what);
    protocol::oracle::Compared: (verdicts checkpoints);
    protocol::pool::Held: (message arrived refreshed);
    protocol::reader::Start: (term opening base batch floor kept next_dead writers);
    protocol::reader::WriterStart: (read change vote);
    protocol::reader::Mark: (seq chain history);
    protocol::reader::ReadOrder: (id digest payload signed shares_proof);
    protocol::reader::CommittedBatch: (batch chain term time elapsed due orders);
    protocol::reader::Base: (batch parent chain);
    protocol::replica::Queue: (name length bound);
    protocol::replica::Config: (me n clients cluster max_payload_bytes window checkpoint_weight
        soft_batch_bytes orders_per_batch change change_cap host_down signatures retain_messages
        retain_bytes);
    protocol::roster::Member: (version key);
    protocol::roster::Directory: (version clients revoked sealing);
    protocol::roster::SealingKey: (client key);
    protocol::roster::FormerKeys: (signing);
    protocol::roster::slots::Table: (roster replies);
    protocol::roster::slots::Standing: (member differs superseded);
    protocol::signing::Forged: ();
    protocol::snapshot::Entry: (kind size digest);
    protocol::snapshot::Content: (delivered time skipped first parts);
    protocol::snapshot::Manifest: (start delivered time skipped first parts);
    protocol::trace::Points: (first end points);
    protocol::trace::Point: (woke_ns at_ns moment);
    protocol::transfer::FetchConfig: (me n cluster silence);
    protocol::transfer::Progress: (parts bytes lies);
}

enums! {
    protocol::client_session::Input: Broadcast(ticket payload) FromServer(0 1) Connected(0)
        Disconnected(0) Tick;
    protocol::client_session::Output: Send(0 1) Done(ticket id order reply) Failed(ticket why);
    protocol::client_session::Failure: Refused(servers reason) TooLarge(limit) TooMany
        Overtaken(id by) Lost(id) Forgotten(id);
    protocol::client_session::ServerResponse: Nothing Replied(0) Refused(0) Stale(0);
    protocol::guest::Action: Write(seq body) ToClient(0 1) Reply(0 1) News(0 1) Private(0)
        Forward(0 1) Piece(0 1) StoredPiece(0 1 2) Ask(0 1) Store(0) Settle(0) Load(digest size)
        Checked(digest bytes whole) Note(0) Port(0);
    protocol::guest::Command: Rewind(0) Seek(0 1) Sync(0) Stop(0);
    protocol::guest::Event: Client(0 1 2) Guest(0 1 2) Closed(0) Connected(0) Disconnected(0)
        Clients(0) NewsDropped(0) Answer(0 1) SourceLost(0) Stored(0) Loaded(0 1) Writable(0)
        Record(0) Reclaimed(0) Exhausted Read(read drained) Scanned(more reclaimed)
        Synced(counts answers_wait) Dropped(0) Hints(0) Room(0) Idle MaySync Written(0)
        Unwritten(0 1) Rung(votes_count);
    protocol::guest::Note: Active(delivered fresh) FellBehind(writer delivered) Wants(0) Got(0 1)
        Restored(checkpoint delivered) Left(0 1);
    protocol::guest::NotRestored: Application Snapshot;
    protocol::guest::registers::Next: Nothing Record(0) Reclaimed Damaged;
    protocol::ledger::Verdict: Next Early Delivered Stale Unknown;
    protocol::listener::Start: At(0) Oldest Now;
    protocol::listener::Input: FromServer(0 1) Connected(0) Disconnected(0) Room(messages bytes)
        Tick;
    protocol::listener::Output: Send(0 1) Deliver(0) TooOld(first) Lost(first);
    protocol::messages::ToServer: Order(0) FetchReply(session count) Subscribe(from messages bytes)
        Credit(messages bytes) FetchDelivery(order) Status Trace(from) Sent(session count ago);
    protocol::messages::ToGuest: Forward(0) Fetch(digest from) Piece(digest from total bytes)
        Gone(digest);
    protocol::messages::ToClient: Reply(0) Delivery(0) TooOld(from first) Stale(session count)
        Refused(session count reason) Status(0) Trace(0) Sign;
    protocol::messages::ServerFrame: Message(0) News(0) Private;
    protocol::messages::Refusal: BadMac TooLarge BadSignature;
    protocol::messages::Body: Elsewhere Here(0) Gone;
    protocol::messages::Stage: Reading Looking Fetching;
    protocol::oracle::ClaimsAre: LeftOut Read;
    protocol::pool::Source: Client(0) Signed(0) Server(0);
    protocol::pool::Offered: Taken Known(0) Full;
    protocol::reader::RecordEffect: Proposed(0) Voted(0) Changed(0) Nothing;
    protocol::replica::Input: Order(0) FetchReply(0) Sent(0 1) Forward(0 1) Record(0) Dropped(0)
        Hints(0) Idle;
    protocol::replica::Lookup: Future TooOld(first) Found(0);
    protocol::roster::Conflict: NotNewer FormerSigner Revives(0) Forked(0);
    protocol::snapshot::Kind: History Clients Application Backlog;
    protocol::trace::Moment: Received(0) Written(0) Read(writer seq time order) Delivered(0)
        Replied(0);
}

methods! {
    protocol::application::KeyValue: put get delete;
    protocol::application::EchoSized: MAGIC HEADER_BYTES request;
    protocol::client_session::ClientSession: ignored useless resume last_delivered withdraw has_room
        new step next_deadline session counters held_bytes unanswered;
    protocol::guest::Guest: may_write frames_waiting lacks must_verify is_paused can_read status new
        step replica is_active reads_only transfer order_is_public counters credits wanted
        next_deadline;
    protocol::history::History: new restore push first len bytes is_empty get parts;
    protocol::ignored::Ignored: useless is_suspicious;
    protocol::ledger::Ledger: new verdict last deliver keep reply parts restore longest delivered
        time skipped;
    protocol::listener::Listener: starting has_begun new step ignored useless next_deadline next
        fill queues counters;
    protocol::messages::OrderMessage: new signed is_signed path view;
    protocol::messages::ToServer: UNSUBSCRIBE;
    protocol::messages::Credit: new add left allows spend spend_bytes;
    protocol::messages::ToClient: KEY_WITHDRAWN;
    protocol::messages::ServerFrame: encode_into encode decode;
    protocol::messages::Delivery: cost;
    protocol::news::Tally: new hear forget believed;
    protocol::oracle::FullReading: new snapshots replica compare;
    protocol::pool::Pool: new get fail expire forget next_of own_next_of failures holding signing
        holds_signed bytes largest direct_nth forwarded_clients;
    protocol::reader::Start: cut encode decode;
    protocol::reader::TermState: committed is_dead is_open base last last_mark chain chain_at;
    protocol::reader::Reader: from_start start_at cut_of based_on claim stable is_news
        weight_since_stable weight_at prune held new can_read read said base_of evidence_for
        committed_upto committed_with foresee take_committed untaken read_count segment vote entered
        oldest term committed taken;
    protocol::replica::Config: largest_batch;
    protocol::replica::Replica: is_followed content claimable_snapshot claim_after_store to_store
        on_stored settled snapshot piece_of reader stable window from_snapshot set_clients
        count_written lacks check queues on_room stalled_for new step can_read take_left wanted
        next_deadline sends_payloads delivery last_delivered orders_taken status;
    protocol::roster::Roster: new signer clients is_revoked changed digest is_signed_by follows;
    protocol::roster::slots::Notice: of;
    protocol::roster::slots::Standing: differs_at admitted_key;
    protocol::signing::SigningKey: new public sign sign_together;
    protocol::signing::Verifier: new check;
    protocol::snapshot::Recorder: take_parts;
    protocol::snapshot::Part: new verified entry head bodies read_at;
    protocol::snapshot::Manifest: digest decode decode_kept;
    protocol::snapshot::Snapshot: initial restored_as new assemble checkpoint delivered manifest
        parts bytes read_at;
    protocol::transfer::Fetch: new wanted restart poll next_deadline on_lost on_message
        offer_manifest take_gone has_manifest missing offer_part is_complete snapshot lies progress;
}
