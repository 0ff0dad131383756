// Records each call that fails and each stream that breaks, whatever its method.

package main

import (
	"context"

	"go.etcd.io/etcd/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// recordFailure leaves out a call that its own program has cancelled.
func (r *recorder) recordFailure(ctx context.Context, failure Failure, err error) {
	if ctx.Err() == context.Canceled {
		return
	}
	failure.End = now()
	failure.Message = status.Convert(err).Message()
	failure.Deadline = never
	if deadline, exists := ctx.Deadline(); exists {
		failure.Deadline = deadline.Sub(began)
	}
	r.with(func(h *History) { h.Failures = append(h.Failures, failure) })
}

// failureOf keeps those parts of a request that can be a reason for its failure.
func failureOf(method, user string, start Time, request, response any) Failure {
	failure := Failure{Method: method, User: user, Period: Period{Start: start}}
	switch request := request.(type) {
	case *pb.RangeRequest, *pb.PutRequest, *pb.DeleteRangeRequest, *pb.TxnRequest:
		first := callOf(request, response).Then[0]
		failure.Key = first.Key
		failure.Lease = first.Lease
		failure.Revision = first.Revision
	case *pb.CompactionRequest:
		// It is refused just as a read of the revision before is.
		failure.Revision = request.Revision - 1
	case *pb.LeaseRevokeRequest:
		failure.Lease = request.ID
	case *v3lockpb.LockRequest:
		failure.Queue = string(request.Name)
		failure.Lease = request.Lease
	case *v3electionpb.CampaignRequest:
		failure.Queue = string(request.Name)
		failure.Lease = request.Lease
	}
	return failure
}

func (r *recorder) interceptBrokenStreams(ctx context.Context, kind *grpc.StreamDesc,
	conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	failure := Failure{Method: method, Period: Period{Start: now()}, IsStream: true}
	onError := func(err error) { r.recordFailure(ctx, failure, err) }
	stream, err := open(ctx, kind, conn, method, options...)
	if err != nil {
		onError(err)
		return nil, err
	}
	return observedStream{stream, onError}, nil
}

type observedStream struct {
	grpc.ClientStream
	onError func(error)
}

func (s observedStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err != nil {
		s.onError(err)
	}
	return err
}
