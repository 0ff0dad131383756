// The load of programs that read a long list slowly, and of one that lists beside them.

package main

import (
	"context"
	"net"
	"time"

	"google.golang.org/grpc"
)

const (
	slowBytesPerSecond = 2_000_000
	// The keys of the other program's list are this part of the slow reader's.
	otherListPart  = 15
	otherListPause = 500 * time.Millisecond
)

// slowConnection reads at slowBytesPerSecond.
type slowConnection struct {
	net.Conn
	due time.Time
}

func (connection *slowConnection) Read(into []byte) (int, error) {
	time.Sleep(time.Until(connection.due))
	count, err := connection.Conn.Read(into)
	connection.due = time.Now().Add(seconds(float64(count) / slowBytesPerSecond))
	return count, err
}

func dialSlowly(ctx context.Context, _ string) (net.Conn, error) {
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", job.Address)
	if err != nil {
		return nil, err
	}
	return &slowConnection{Conn: connection}, nil
}

func listBesideSlowReader() {
	otherKeys := job.Keys / otherListPart
	limited(func(ctx context.Context) {
		fill(ctx)
		fillPrefix(ctx, "/other/", otherKeys, largeBytes)
	})
	slow := settings()
	slow.DialOptions = []grpc.DialOption{grpc.WithContextDialer(dialSlowly)}
	other := connect(settings())
	measured(func(phase context.Context) {
		done := make(chan struct{})
		go func() {
			defer close(done)
			each(job.Crowd, job.Crowd, func(int) { list(phase, "slow list", connect(slow)) })
		}()
		for {
			select {
			case <-done:
				return
			case <-time.After(otherListPause):
			}
			smallCall(phase, "list", func(ctx context.Context) error {
				return listPrefix(ctx, other, "/other/", otherKeys)
			})
		}
	})
}
