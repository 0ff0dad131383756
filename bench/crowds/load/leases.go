// The loads of one client with many leases.

package main

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

type lease struct {
	id clientv3.LeaseID
	// Nil unless the client renews the lease.
	renewals <-chan *clientv3.LeaseKeepAliveResponse
}

// givenUp says whether the client has told its program that the lease is gone.
func (lease lease) givenUp() bool {
	for {
		select {
		case _, open := <-lease.renewals:
			if !open {
				return true
			}
		default:
			return false
		}
	}
}

// grant returns those of the crowd's leases that it has got.
func grant(phase context.Context, client *clientv3.Client, renew bool) (leases []lease) {
	var mutex sync.Mutex
	each(job.Crowd, outstanding, func(int) {
		smallCall(phase, "grant", func(ctx context.Context) error {
			answer, err := client.Grant(ctx, int64(job.LeaseS))
			if err != nil {
				return err
			}
			granted := lease{id: answer.ID}
			if renew {
				granted.renewals, err = client.KeepAlive(context.Background(), answer.ID)
			}
			mutex.Lock()
			defer mutex.Unlock()
			leases = append(leases, granted)
			return err
		})
	})
	return leases
}

// countLost counts the leases that the client has given up, or that the service does not list.
func countLost(client *clientv3.Client, leases []lease) {
	listed := map[clientv3.LeaseID]bool{}
	answered := smallCall(context.Background(), "list of leases", func(ctx context.Context) error {
		answer, err := client.Leases(ctx)
		if err != nil {
			return err
		}
		for _, status := range answer.Leases {
			listed[status.ID] = true
		}
		return nil
	})
	for _, lease := range leases {
		countLease(lease.givenUp() || answered && !listed[lease.id])
	}
}

func grantLeases() {
	client := connect(settings())
	var leases []lease
	measured(func(phase context.Context) { leases = grant(phase, client, false) })
	countLost(client, leases)
}

func keepLeases() {
	client := connect(settings())
	var leases []lease
	limited(func(phase context.Context) { leases = grant(phase, client, true) })
	measured(func(context.Context) { time.Sleep(seconds(job.HoldS)) })
	countLost(client, leases)
}

// renewAtOnce uses a bare stream, because the client would hide its end by opening another.
func renewAtOnce() {
	client := connect(settings())
	var leases []lease
	limited(func(phase context.Context) { leases = grant(phase, client, false) })
	measured(func(phase context.Context) {
		stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(phase)
		must(err)
		go func() {
			for _, lease := range leases {
				if stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.id)}) != nil {
					return // Recv has the reason.
				}
			}
		}()
		for range leases {
			call(phase, "renewal", func() error {
				answer, err := stream.Recv()
				if err == nil && answer.TTL <= 0 {
					return rpctypes.ErrLeaseNotFound
				}
				return err
			})
		}
	})
	countLost(client, leases)
}
