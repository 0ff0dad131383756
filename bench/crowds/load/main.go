// The load of `bench/peers --crowds`, on etcd's own client.
//
// Its argument is a Job in JSON. A load prepares, works, and checks. Between two of these phases it
// prints an empty line and waits for one. It then prints its figures as JSON, and keeps its
// connections until stdin ends.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.uber.org/zap"
)

const (
	// How many small calls of a load are under way together.
	outstanding = 64
	// The deadline of a small call.
	patience   = 20 * time.Second
	smallBytes = 100
	largeBytes = 4000
)

// Job says what to do. `bench/crowds/rows.py` explains the sizes.
type Job struct {
	Load, Address, User, Password      string
	Crowd, Keys                        int
	LeaseS, HoldS, LimitS, WriteEveryS float64
}

var (
	job   Job
	stdin = bufio.NewReader(os.Stdin)
	loads = map[string]func(){
		"connections": openConnections,
		"grants":      grantLeases,
		"keep":        keepLeases,
		"lists":       listTogether,
		"logins":      logIn,
		"neighbour":   neighbour,
		"new-users":   addUsers,
		"newcomer":    newcomer,
		"oldest-job":  findOldestJob,
		"reads":       getAndList,
		"renewals":    renewAtOnce,
		"resume":      resumeWatches,
		"slow-reader": listBesideSlowReader,
		"stalled":     stallWatchers,
		"tiny-lists":  listTinyKeys,
	}
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: load JOB")
	}
	must(json.Unmarshal([]byte(os.Args[1]), &job))
	load, known := loads[job.Load]
	if !known {
		log.Fatalf("there is no load %q", job.Load)
	}
	load()
	printFigures()
	io.Copy(io.Discard, stdin)
}

// must ends the program at an error after which there is nothing to measure.
func must(err error) {
	if err != nil {
		log.Fatalf("the load %q cannot go on: %v", job.Load, err)
	}
}

func seconds(count float64) time.Duration {
	return time.Duration(count * float64(time.Second))
}

// endPhase tells the benchmark so, and waits until the next phase may begin.
func endPhase() {
	fmt.Println()
	_, err := stdin.ReadString('\n')
	must(err)
}

// limited runs a phase within the job's limit of time.
func limited(phase func(context.Context)) {
	ctx, cancel := context.WithTimeout(context.Background(), seconds(job.LimitS))
	defer cancel()
	phase(ctx)
}

// measured runs the phase whose time and costs count.
func measured(work func(context.Context)) {
	endPhase()
	limited(work)
	endPhase()
}

// each does the work for the numbers below count, with `width` of them at a time.
func each(count, width int, work func(int)) {
	var taken atomic.Int64
	var workers sync.WaitGroup
	workers.Add(width)
	for worker := 0; worker < width; worker++ {
		go func() {
			defer workers.Done()
			for next := int(taken.Add(1)); next <= count; next = int(taken.Add(1)) {
				work(next - 1)
			}
		}()
	}
	workers.Wait()
}

// settings has the client's defaults, except for its log, which takes much memory.
func settings() clientv3.Config {
	silent := zap.Config{Level: zap.NewAtomicLevelAt(zap.FatalLevel), Encoding: "json"}
	return clientv3.Config{
		Endpoints: []string{job.Address},
		Username:  job.User,
		Password:  job.Password,
		LogConfig: &silent,
	}
}

// connect returns a client with a connection of its own.
func connect(config clientv3.Config) *clientv3.Client {
	client, err := clientv3.New(config)
	must(err)
	return client
}

func value(size int) string {
	bytes := make([]byte, size)
	rand.Read(bytes)
	return string(bytes)
}

// fill writes the job's keys below /data/, with large values.
func fill(ctx context.Context) {
	fillPrefix(ctx, "/data/", job.Keys, largeBytes)
}

func fillPrefix(ctx context.Context, prefix string, keys, valueBytes int) {
	client := connect(settings())
	defer client.Close()
	each(keys, outstanding, func(key int) {
		_, err := client.Put(ctx, fmt.Sprint(prefix, key), value(valueBytes))
		must(err)
	})
}
