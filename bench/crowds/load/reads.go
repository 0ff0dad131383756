// The loads of programs that connect, log in, and read.

package main

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

const getsPerList = 5

func get(phase context.Context, kind string, client *clientv3.Client) {
	smallCall(phase, kind, func(ctx context.Context) error {
		_, err := client.Get(ctx, "/data/0")
		return err
	})
}

func list(phase context.Context, kind string, client *clientv3.Client) {
	call(phase, kind, func() error {
		answer, err := client.Get(phase, "/data/", clientv3.WithPrefix())
		if err == nil && len(answer.Kvs) != job.Keys {
			return fmt.Errorf("it has %d of %d keys", len(answer.Kvs), job.Keys)
		}
		return err
	})
}

func listTogether() {
	limited(fill)
	measured(func(phase context.Context) {
		each(job.Crowd, job.Crowd, func(int) { list(phase, "list", connect(settings())) })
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
