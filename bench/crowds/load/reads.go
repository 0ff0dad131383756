// The loads of programs that connect, log in, and read.

package main

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const getsPerList = 5

func get(phase context.Context, client *clientv3.Client) {
	smallCall(phase, "get", func(ctx context.Context) error {
		_, err := client.Get(ctx, "/data/0")
		return err
	})
}

func list(phase context.Context, client *clientv3.Client) {
	call(phase, "list", func() error {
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
		each(job.Crowd, job.Crowd, func(int) { list(phase, connect(settings())) })
	})
}

func getAndList() {
	limited(fill)
	client := connect(settings())
	measured(func(phase context.Context) {
		for began := time.Now(); time.Since(began) < seconds(job.HoldS) && phase.Err() == nil; {
			list(phase, client)
			each(getsPerList, 1, func(int) { get(phase, client) })
		}
	})
}

// openConnections closes none of them.
func openConnections() {
	measured(func(phase context.Context) {
		each(job.Crowd, outstanding, func(int) { get(phase, connect(settings())) })
	})
}

func logIn() {
	measured(func(phase context.Context) {
		config := settings()
		config.Context = phase
		each(job.Crowd, job.Crowd, func(int) {
			var client *clientv3.Client
			loggedIn := call(phase, "login", func() (err error) {
				client, err = clientv3.New(config)
				return err
			})
			if loggedIn {
				get(phase, client)
			}
		})
	})
}
