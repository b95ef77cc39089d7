// Uses etcd's own client until its input ends, and prints each failure. Arguments: the endpoints.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

func failed(err error) bool {
	if err != nil {
		fmt.Println(err)
	}
	return err != nil
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Second)
	defer cancel()
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	if failed(err) {
		return
	}
	lease, err := client.Grant(ctx, 5)
	if failed(err) {
		return
	}
	renewals, err := client.KeepAlive(ctx, lease.ID)
	failed(err)
	watch := client.Watch(ctx, "k", clientv3.WithRev(1))
	var puts, stopped int64
	var callers sync.WaitGroup
	for n := 0; n < 16; n++ {
		callers.Add(1)
		go func() {
			defer callers.Done()
			for atomic.LoadInt64(&stopped) == 0 {
				if _, err := client.Put(ctx, "k", "", clientv3.WithLease(lease.ID)); !failed(err) {
					atomic.AddInt64(&puts, 1)
				}
				_, err := client.Get(ctx, "k")
				failed(err)
			}
		}()
	}
	io.Copy(io.Discard, os.Stdin)
	atomic.StoreInt64(&stopped, 1)
	callers.Wait()
	for seen := int64(0); seen < puts; {
		for _, event := range (<-watch).Events {
			if seen++; event.Kv.Version != seen {
				fmt.Println("event", seen, "has version", event.Kv.Version)
			}
		}
		if failed(ctx.Err()) {
			return
		}
	}
	for buffered := len(renewals); buffered >= 0; buffered-- {
		if <-renewals == nil {
			fmt.Println("the renewals have ended")
		}
	}
	if last, err := client.Get(ctx, "k"); !failed(err) && last.Kvs[0].Version != puts {
		fmt.Println(puts, "puts made version", last.Kvs[0].Version)
	}
}
