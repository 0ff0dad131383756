// Records the history between etcd's client and gRPC. So it also has the calls and renewals that
// the client makes by itself, and each attempt of a call that it repeats.

package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

var began = time.Now()

func now() Time { return time.Since(began) }

type recorder struct {
	mutex sync.Mutex
	// It is nil once the checker has it.
	history *History
	tally   tally
}

func (r *recorder) with(use func(*History)) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.history != nil {
		use(r.history)
	}
}

func (r *recorder) interceptCalls(user string) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		start := now()
		err := invoke(ctx, method, request, response, conn, options...)
		r.with(func(h *History) { r.record(h, user, start, request, response, err) })
		if err != nil {
			r.recordFailure(ctx, failureOf(method, user, start, request, response), err)
		}
		return err
	}
}

func (r *recorder) record(h *History, user string, start Time, request, response any, err error) {
	// The services for locks and elections do not say at which revision they have written.
	mayWrite := func(kind, key, value string, lease int64) {
		then := []Operation{{Kind: kind, Keys: Keys{Key: key}, Value: value, Lease: lease}}
		h.Calls = append(h.Calls, Call{User: user, Start: start, Then: then, Outcome: unknown})
	}
	mayQueue := func(name, value []byte, lease int64) {
		key := queueKey(string(name), lease)
		mayWrite("put", key, valueOf(value), lease)
		if err != nil {
			mayWrite("delete", key, "", 0)
		}
	}
	switch request := request.(type) {
	case *pb.RangeRequest, *pb.PutRequest, *pb.DeleteRangeRequest, *pb.TxnRequest:
		call := callOf(request, response)
		call.User = user
		call.Start = start
		call.End = now()
		call.Outcome = outcomeOf(err)
		h.Calls = append(h.Calls, call)
		r.tally.add(kindOf(&call), 1)
		if call.Outcome == unknown {
			r.tally.add(fmt.Sprint("unanswered with ", status.Code(err)), 1)
		}
	case *pb.CompactionRequest:
		compaction := Compaction{Start: start, End: never, Revision: request.Revision}
		if err == nil {
			compaction.End = now()
			r.tally.add("compactions", 1)
		}
		h.Compactions = append(h.Compactions, compaction)
	case *pb.LeaseGrantRequest:
		if err == nil {
			granted := response.(*pb.LeaseGrantResponse)
			ttl := Time(granted.TTL) * time.Second
			h.Leases[granted.ID] = &Lease{Promised: start + ttl, Revoked: never, Missed: never,
				TTL: ttl, Renewed: now()}
		}
	case *pb.LeaseRevokeRequest:
		h.Leases[request.ID].Revoked = earlier(h.Leases[request.ID].Revoked, start)
		if err == nil {
			h.Leases[request.ID].RevokeAnswered = now()
			r.tally.add("revoked leases", 1)
		}
	case *v3lockpb.LockRequest:
		mayQueue(request.Name, nil, request.Lease)
	case *v3electionpb.CampaignRequest:
		mayQueue(request.Name, request.Value, request.Lease)
	case *v3lockpb.UnlockRequest:
		mayWrite("delete", string(request.Key), "", 0)
	}
}

func outcomeOf(err error) Outcome {
	switch rpctypes.Error(err) {
	case nil:
		return answered
	case rpctypes.ErrPermissionDenied:
		return denied
	case rpctypes.ErrCompacted:
		return compacted
	}
	return unknown
}

func kindOf(call *Call) string {
	switch {
	case call.Outcome == unknown:
		return "unanswered calls"
	case call.Outcome == denied:
		return "denied calls"
	case call.Outcome == compacted:
		return "compacted reads"
	case !call.Succeeded:
		return "failed comparisons"
	case call.wrote():
		return "writes"
	case call.Then[0].Revision > 0:
		return "reads of the past"
	}
	return "reads"
}

func (r *recorder) interceptStreams(ctx context.Context, kind *grpc.StreamDesc,
	conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, kind, conn, method, options...)
	if err != nil || kind.StreamName != "LeaseKeepAlive" {
		return stream, err
	}
	return &renewals{stream, r, map[int64][]Time{}}, nil
}

type renewals struct {
	grpc.ClientStream
	*recorder
	// When each lease's unanswered renewals were sent. The recorder's mutex guards it.
	sent map[int64][]Time
}

func (r *renewals) SendMsg(message any) error {
	id := message.(*pb.LeaseKeepAliveRequest).ID
	r.with(func(h *History) {
		r.sent[id] = append(r.sent[id], now())
		h.Leases[id].OpenRenewals++
	})
	return r.ClientStream.SendMsg(message)
}

func (r *renewals) RecvMsg(message any) error {
	if err := r.ClientStream.RecvMsg(message); err != nil {
		return err
	}
	answer := message.(*pb.LeaseKeepAliveResponse)
	r.with(func(h *History) {
		if len(r.sent[answer.ID]) == 0 {
			panic(fmt.Sprintf("nobody has asked for the renewal %v", answer))
		}
		promised := r.sent[answer.ID][0] + Time(answer.TTL)*time.Second
		r.sent[answer.ID] = r.sent[answer.ID][1:]
		lease := h.Leases[answer.ID]
		lease.OpenRenewals--
		if answer.TTL <= 0 {
			lease.Missed = earlier(lease.Missed, now())
			return
		}
		lease.Renewed = now()
		if promised > lease.Promised {
			lease.Promised = promised
			r.tally.add("renewals", 1)
		}
	})
	return nil
}
