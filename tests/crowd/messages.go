// Turns etcd's messages into the types of the history.

package main

import (
	"fmt"
	"hash/crc32"

	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"go.etcd.io/etcd/mvcc/mvccpb"
)

// Of a longer value, the history keeps this many bytes and a checksum.
const keptBytes = 24

func valueOf(bytes []byte) string {
	if len(bytes) <= keptBytes {
		return string(bytes)
	}
	return fmt.Sprintf("%s~%x", bytes[:keptBytes], crc32.ChecksumIEEE(bytes))
}

func entriesOf(kvs ...*mvccpb.KeyValue) (entries []Entry) {
	for _, kv := range kvs {
		if kv != nil {
			entries = append(entries, Entry{string(kv.Key), valueOf(kv.Value),
				kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease})
		}
	}
	return entries
}

func answerOf(response *pb.WatchResponse) Answer {
	answer := Answer{At: now(), Revision: response.Header.GetRevision(),
		Compacted: response.CompactRevision, Fragment: response.Fragment}
	for _, message := range response.Events {
		event := Event{Entry: entriesOf(message.Kv)[0], Deleted: message.Type == mvccpb.DELETE}
		if message.PrevKv != nil {
			event.Previous = &entriesOf(message.PrevKv)[0]
		}
		answer.Events = append(answer.Events, event)
	}
	return answer
}

func operationOf(request any) Operation {
	switch r := request.(type) {
	case *pb.RequestOp_RequestRange:
		return operationOf(r.RequestRange)
	case *pb.RequestOp_RequestPut:
		return operationOf(r.RequestPut)
	case *pb.RequestOp_RequestDeleteRange:
		return operationOf(r.RequestDeleteRange)
	case *pb.RangeRequest:
		op := Operation{Kind: "get", Keys: Keys{string(r.Key), string(r.RangeEnd)}, Limit: r.Limit,
			Revision: r.Revision, MaxCreated: r.MaxCreateRevision, Serializable: r.Serializable}
		if r.SortTarget == pb.RangeRequest_CREATE {
			op.ByCreation = 1
			if r.SortOrder == pb.RangeRequest_DESCEND {
				op.ByCreation = -1
			}
		}
		return op
	case *pb.PutRequest:
		return Operation{Kind: "put", Keys: Keys{Key: string(r.Key)}, Value: valueOf(r.Value),
			Lease: r.Lease, WithPrevious: r.PrevKv}
	case *pb.DeleteRangeRequest:
		keys := Keys{string(r.Key), string(r.RangeEnd)}
		return Operation{Kind: "delete", Keys: keys, WithPrevious: r.PrevKv}
	}
	panic(fmt.Sprintf("the model has no %T", request))
}

func resultOf(response any) Result {
	switch r := response.(type) {
	case *pb.ResponseOp_ResponseRange:
		return resultOf(r.ResponseRange)
	case *pb.ResponseOp_ResponsePut:
		return resultOf(r.ResponsePut)
	case *pb.ResponseOp_ResponseDeleteRange:
		return resultOf(r.ResponseDeleteRange)
	case *pb.RangeResponse:
		return Result{Entries: entriesOf(r.Kvs...), Count: r.Count, More: r.More}
	case *pb.PutResponse:
		return Result{Entries: entriesOf(r.PrevKv)}
	case *pb.DeleteRangeResponse:
		return Result{Entries: entriesOf(r.PrevKvs...), Count: r.Deleted}
	}
	panic(fmt.Sprintf("the model has no %T", response))
}

func callOf(request, response any) Call {
	header := response.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader()
	call := Call{Revision: header.GetRevision(), Succeeded: true}
	txn, isTxn := request.(*pb.TxnRequest)
	if !isTxn {
		call.Then = []Operation{operationOf(request)}
		call.Results = []Result{resultOf(response)}
		return call
	}
	for _, test := range txn.Compare {
		comparison := Comparison{Key: string(test.Key), Revision: test.GetModRevision()}
		if test.Target == pb.Compare_CREATE {
			comparison.OfCreation = true
			comparison.Revision = test.GetCreateRevision()
		}
		call.If = append(call.If, comparison)
	}
	for _, op := range txn.Success {
		call.Then = append(call.Then, operationOf(op.Request))
	}
	for _, op := range txn.Failure {
		call.Else = append(call.Else, operationOf(op.Request))
	}
	done := response.(*pb.TxnResponse)
	call.Succeeded = done.Succeeded
	for _, op := range done.Responses {
		call.Results = append(call.Results, resultOf(op.Response))
	}
	return call
}
