// The loads of programs that connect, log in, and read.

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

const (
	getsPerList = 5
	busyWriters = 4
	tinyBytes   = 1
	jobBytes    = 1000
)

func get(phase context.Context, kind string, client *clientv3.Client) {
	smallCall(phase, kind, func(ctx context.Context) error {
		_, err := client.Get(ctx, "/data/0")
		return err
	})
}

func list(phase context.Context, kind string, client *clientv3.Client) {
	call(phase, kind, func() error { return listPrefix(phase, client, "/data/", job.Keys) })
}

func listPrefix(ctx context.Context, client *clientv3.Client, prefix string, keys int) error {
	answer, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	if err == nil && len(answer.Kvs) != keys {
		return fmt.Errorf("it has %d of %d keys", len(answer.Kvs), keys)
	}
	return err
}

func listTogether() {
	limited(fill)
	measured(func(phase context.Context) {
		each(job.Crowd, job.Crowd, func(int) { list(phase, "list", connect(settings())) })
	})
}

// listTinyKeys lists while a few programs write without a pause.
func listTinyKeys() {
	writer := connect(settings())
	limited(func(ctx context.Context) { putMany(ctx, writer, "/data/%d", job.Keys, tinyBytes) })
	var writers sync.WaitGroup
	var listed atomic.Bool
	measured(func(phase context.Context) {
		writers.Add(1)
		go func() {
			defer writers.Done()
			each(busyWriters, busyWriters, func(number int) {
				for !listed.Load() {
					smallCall(context.Background(), "busy write", func(ctx context.Context) error {
						_, err := writer.Put(ctx, fmt.Sprint("/busy/", number), value(smallBytes))
						return err
					})
				}
			})
		}()
		each(job.Crowd, job.Crowd, func(int) {
			client := connect(settings())
			smallCall(phase, "list", func(ctx context.Context) error {
				return listPrefix(ctx, client, "/data/", job.Keys)
			})
		})
		listed.Store(true)
	})
	writers.Wait()
}

// findOldestJob asks for the first key by revision, as a queue's worker does.
func findOldestJob() {
	client := connect(settings())
	limited(func(ctx context.Context) {
		_, err := client.Put(ctx, "/jobs/oldest", value(jobBytes))
		must(err)
		putMany(ctx, client, "/jobs/%d", job.Keys-1, jobBytes)
	})
	measured(func(phase context.Context) {
		each(job.Crowd, job.Crowd, func(int) {
			smallCall(phase, "oldest job", func(ctx context.Context) error {
				answer, err := client.Get(ctx, "/jobs/", clientv3.WithFirstRev()...)
				if err == nil && (len(answer.Kvs) != 1 || string(answer.Kvs[0].Key) != "/jobs/oldest") {
					return errors.New("it has another answer")
				}
				return err
			})
		})
	})
}

func getAndList() {
	limited(fill)
	client := connect(settings())
	measured(func(phase context.Context) {
		end := time.Now().Add(seconds(job.HoldS))
		for time.Now().Before(end) && phase.Err() == nil {
			list(phase, "list", client)
			each(getsPerList, 1, func(int) { get(phase, "get", client) })
		}
	})
}

// openConnections closes none of them.
func openConnections() {
	measured(func(phase context.Context) {
		each(job.Crowd, outstanding, func(int) { get(phase, "get", connect(settings())) })
	})
}

// logIn connects first, so that the logins arrive together, as they do from many machines.
func logIn() {
	config := settings()
	config.Username = ""
	config.DialOptions = []grpc.DialOption{grpc.WithBlock()}
	clients := make([]*clientv3.Client, job.Crowd)
	each(job.Crowd, outstanding, func(number int) { clients[number] = connect(config) })
	measured(func(phase context.Context) {
		each(job.Crowd, job.Crowd, func(number int) {
			auth := clientv3.RetryAuthClient(clients[number])
			request := pb.AuthenticateRequest{Name: job.User, Password: job.Password}
			var answer *pb.AuthenticateResponse
			loggedIn := call(phase, "login", func() (err error) {
				answer, err = auth.Authenticate(phase, &request)
				return err
			})
			if loggedIn {
				withToken := metadata.AppendToOutgoingContext(phase, "token", answer.Token)
				get(withToken, "get", clients[number])
			}
		})
	})
}
