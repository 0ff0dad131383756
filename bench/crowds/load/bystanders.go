// The polite programs beside a crowd. Each has its own process, so that the crowd's garbage
// collector does not delay it.

package main

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

// lock returns the session that holds the lock, and the lock's key.
func lock(ctx context.Context, client *clientv3.Client) (*concurrency.Session, string, error) {
	lease, err := client.Grant(ctx, int64(job.LeaseS))
	if err != nil {
		return nil, "", err
	}
	session, err := concurrency.NewSession(client, concurrency.WithLease(lease.ID))
	if err != nil {
		return nil, "", err
	}
	mutex := concurrency.NewMutex(session, "/locks/"+job.Load)
	err = mutex.Lock(ctx)
	return session, mutex.Key(), err
}

// writeUntil begins each write on time, also while earlier ones are unanswered.
func writeUntil(end <-chan struct{}, client *clientv3.Client) {
	var writes sync.WaitGroup
	defer writes.Wait()
	ticker := time.NewTicker(seconds(job.WriteEveryS))
	defer ticker.Stop()
	for {
		writes.Add(1)
		go func() {
			defer writes.Done()
			smallCall(context.Background(), "write", func(ctx context.Context) error {
				_, err := client.Put(ctx, "/small", value(smallBytes))
				return err
			})
		}()
		select {
		case <-end:
			return
		case <-ticker.C:
		}
	}
}

// neighbour holds a lock, watches it, and writes until the benchmark begins the last phase.
func neighbour() {
	config := settings()
	// Without pings, the client never leaves a dead connection. gRPC allows no shorter period.
	config.DialKeepAliveTime = 10 * time.Second
	config.DialKeepAliveTimeout = 5 * time.Second
	// The client gives a lease up if its first renewal takes a second longer than this.
	config.DialTimeout = seconds(job.LeaseS - 1)
	client := connect(config)
	session, key, err := lock(context.Background(), client)
	must(err)
	client.Watch(context.Background(), key)
	endPhase()

	end := make(chan struct{})
	go func() {
		endPhase()
		close(end)
	}()
	writeUntil(end, client)

	deleted := false
	smallCall(context.Background(), "get of the lock", func(ctx context.Context) error {
		answer, err := client.Get(ctx, key)
		deleted = err == nil && answer.Count == 0
		return err
	})
	select {
	case <-session.Done():
		countLease(true)
	default:
		countLease(deleted)
	}
}

func probe(ctx context.Context) error {
	request, err := http.NewRequestWithContext(ctx, "GET", "http://"+job.Address+"/livez", nil)
	must(err)
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return errors.New(answer.Status)
	}
	return nil
}

// newcomer has only one phase. It asks /livez and takes a lock, each on a new connection.
func newcomer() {
	probed := make(chan bool)
	go func() { probed <- smallCall(context.Background(), "/livez", probe) }()
	smallCall(context.Background(), "new lock", func(ctx context.Context) error {
		config := settings()
		config.Context = ctx
		client, err := clientv3.New(config)
		if err == nil {
			_, _, err = lock(ctx, client)
		}
		return err
	})
	<-probed
}
