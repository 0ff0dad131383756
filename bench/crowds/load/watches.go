// The loads of watches that catch up.

package main

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
)

const (
	putsPerTransaction   = 20
	watchesPerConnection = 100
	// What a stalled stream takes in. Without this bound, gRPC may buffer up to 16 MiB.
	windowBytes = 1 << 20
)

// putMany writes count keys, whose names come from the format and their numbers.
func putMany(ctx context.Context, client *clientv3.Client, format string, count, valueBytes int) {
	transactions := (count + putsPerTransaction - 1) / putsPerTransaction
	each(transactions, outstanding, func(first int) {
		var puts []clientv3.Op
		for key := first; key < count; key += transactions {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf(format, key), value(valueBytes)))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		must(err)
	})
}

// resumeWatches gives each prefix one change after all others. It shows that a watch has caught up.
func resumeWatches() {
	var clients []*clientv3.Client
	for len(clients)*watchesPerConnection < job.Crowd {
		clients = append(clients, connect(settings()))
	}
	var from clientv3.OpOption
	limited(func(ctx context.Context) {
		answer, err := clients[0].Put(ctx, "/start", "")
		must(err)
		from = clientv3.WithRev(answer.Header.Revision + 1)
		putMany(ctx, clients[0], "/busy/%d", job.Keys, smallBytes)
		putMany(ctx, clients[0], "/quiet/%d/last", job.Crowd, smallBytes)
	})
	measured(func(phase context.Context) {
		each(job.Crowd, job.Crowd, func(number int) {
			client := clients[number/watchesPerConnection]
			prefix := fmt.Sprintf("/quiet/%d/", number)
			call(phase, "watch", func() error {
				answer := <-client.Watch(phase, prefix, clientv3.WithPrefix(), from)
				if len(answer.Events) != 1 || string(answer.Events[0].Kv.Key) != prefix+"last" {
					return fmt.Errorf("it has %d events: %v", len(answer.Events), answer.Err())
				}
				return nil
			})
		})
	})
}

// openWatch returns a bare stream, because the client's own watch never stops reading.
func openWatch(ctx context.Context) pb.Watch_WatchClient {
	config := settings()
	config.DialOptions = []grpc.DialOption{
		grpc.WithInitialWindowSize(windowBytes),
		grpc.WithInitialConnWindowSize(windowBytes),
	}
	client := pb.NewWatchClient(connect(config).ActiveConnection())
	stream, err := client.Watch(ctx, grpc.MaxCallRecvMsgSize(1<<30))
	must(err)
	create := pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{Key: []byte("/data/"), RangeEnd: []byte("/data0")},
	}
	must(stream.Send(&pb.WatchRequest{RequestUnion: &create}))
	_, err = stream.Recv()
	must(err)
	return stream
}

// catchUp reads an event for each key, with rising revisions.
func catchUp(stream pb.Watch_WatchClient) error {
	var revision int64
	for events := 0; events < job.Keys; {
		answer, err := stream.Recv()
		if err != nil {
			return err
		}
		if answer.Canceled {
			return fmt.Errorf("it was cancelled: %v", answer)
		}
		for _, event := range answer.Events {
			if event.Kv.ModRevision <= revision {
				return errors.New("its events are out of order")
			}
			revision = event.Kv.ModRevision
		}
		events += len(answer.Events)
	}
	return nil
}

func stallWatchers() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	streams := make([]pb.Watch_WatchClient, job.Crowd)
	each(job.Crowd, outstanding, func(number int) { streams[number] = openWatch(ctx) })
	limited(fill)
	measured(func(phase context.Context) {
		go func() {
			<-phase.Done()
			cancel()
		}()
		each(job.Crowd, job.Crowd, func(number int) {
			call(phase, "watch", func() error { return catchUp(streams[number]) })
		})
	})
}
