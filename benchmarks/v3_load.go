// Loads one member through etcd's own client. Arguments: endpoint, kind, callers, duration.
// Prints an empty line when the warm-up is over, and then its figures as JSON.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	maxConnections = 4
	keyCount       = 1000
	warmUp         = 150 * time.Millisecond
	timeout        = 30 * time.Second // of each call, since real clients send one
)

var (
	keys  [keyCount]string
	value = strings.Repeat("v", 100)
)

// A load runs until the given time, and returns the latency of each operation.
type load func(end time.Time) []time.Duration

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func call(client *clientv3.Client, kind, key string) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	ok := true
	switch kind {
	case "put":
		must(client.Put(ctx, key, value))
	case "range":
		ok = len(must(client.Get(ctx, key)).Kvs) == 1
	case "txn":
		txn := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), ">", 0))
		ok = must(txn.Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()).Succeeded
	}
	if !ok {
		log.Fatal(key, " is missing")
	}
}

// Each caller sends one request after another.
func calls(clients []*clientv3.Client, kind string, callers int) load {
	return func(end time.Time) (all []time.Duration) {
		results := make(chan []time.Duration)
		for caller := 0; caller < callers; caller++ {
			go func(caller int) {
				var latencies []time.Duration
				for n := caller; time.Now().Before(end); n += callers {
					began := time.Now()
					call(clients[caller%len(clients)], kind, keys[n%keyCount])
					latencies = append(latencies, time.Since(began))
				}
				results <- latencies
			}(caller)
		}
		for caller := 0; caller < callers; caller++ {
			all = append(all, <-results...)
		}
		return all
	}
}

// Each watcher has its own stream. The next put follows when all have received the last one.
func fanOut(clients []*clientv3.Client, watchers int) load {
	var pending sync.WaitGroup
	arrivals := make([]time.Time, watchers)
	for n := range arrivals {
		watcher := clientv3.NewWatcher(clients[n%len(clients)])
		responses := watcher.Watch(
			context.Background(), "/key/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-responses
		go func(arrival *time.Time) {
			for response := range responses {
				*arrival = time.Now()
				pending.Add(-len(must(response.Events, response.Err())))
			}
			log.Fatal("a watch has ended")
		}(&arrivals[n])
	}
	return func(end time.Time) (latencies []time.Duration) {
		for n := 0; time.Now().Before(end); n++ {
			pending.Add(watchers)
			began := time.Now()
			call(clients[0], "put", keys[n%keyCount])
			pending.Wait()
			for _, arrival := range arrivals {
				latencies = append(latencies, arrival.Sub(began))
			}
		}
		return latencies
	}
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return must(time.Duration(usage.Utime.Nano()+usage.Stime.Nano()), err)
}

func main() {
	kind, callers := os.Args[2], must(strconv.Atoi(os.Args[3]))
	duration := must(time.ParseDuration(os.Args[4]))
	time.AfterFunc(duration+timeout, func() { log.Fatal("timed out") })
	var clients []*clientv3.Client
	for len(clients) < callers && len(clients) < maxConnections {
		clients = append(clients, must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:2]})))
	}
	var puts []clientv3.Op
	for n := range keys {
		keys[n] = fmt.Sprintf("/key/%015d", n)
		if puts = append(puts, clientv3.OpPut(keys[n], value)); len(puts) == 100 {
			must(clients[0].Txn(context.Background()).Then(puts...).Commit())
			puts = nil
		}
	}
	run := calls(clients, kind, callers)
	if kind == "watch" {
		run = fanOut(clients, callers)
	}
	run(time.Now().Add(warmUp))
	fmt.Println()
	began, cpu := time.Now(), cpuTime()
	latencies := run(began.Add(duration))
	elapsed, cpu, count := time.Since(began), cpuTime()-cpu, float64(len(latencies))
	sort.Slice(latencies, func(a, b int) bool { return latencies[a] < latencies[b] })
	fmt.Println(string(must(json.Marshal(map[string]float64{
		"operations":    count,
		"per_s":         count / elapsed.Seconds(),
		"p99_ms":        1e3 * latencies[len(latencies)*99/100].Seconds(),
		"client_cpu_us": 1e6 * cpu.Seconds() / count,
	}))))
}
