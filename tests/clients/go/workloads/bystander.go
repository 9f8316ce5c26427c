package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	bystanderPause = 10 * time.Millisecond
	// A call that fails or takes longer than this shows that the cluster has not recovered.
	disturbedLatency = 100 * time.Millisecond
)

// outcome has the fields of bench.stress.Outcome.
type outcome struct {
	mutex      sync.Mutex
	Calls      int     `json:"calls"`
	Errors     int     `json:"errors"`
	Duplicates int64   `json:"duplicates"`
	Worst      float64 `json:"worst_seconds"`
	Disturbed  float64 `json:"disturbed_at"` // Unix time at which the last slow or failed call ended
}

// attempt runs one call with a deadline, records it, and reports whether it succeeded.
func (o *outcome) attempt(call func(context.Context) error) bool {
	ctx, cancel := withDeadline()
	defer cancel()
	start := time.Now()
	err := call(ctx)
	latency := time.Since(start)
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.Calls++
	o.Worst = max(o.Worst, latency.Seconds())
	if err != nil || latency > disturbedLatency {
		o.Disturbed = float64(time.Now().UnixMicro()) / 1e6
	}
	if err != nil {
		if o.Errors++; o.Errors == 1 {
			log.Printf("first error: %v", err)
		}
	}
	return err == nil
}

// bystander starts callers that each use one member, and returns the function that stops them.
func bystander(g *generator, callers int) func() *outcome {
	var clients []*clientv3.Client
	for _, endpoint := range g.endpoints {
		clients = append(clients, must(g.logIn(endpoint)))
	}
	return observe(clients, callers)
}

// balancedBystander lets the client choose among all members, so that it survives the restart of any one.
func balancedBystander(g *generator, callers int) func() *outcome {
	return observe([]*clientv3.Client{must(g.logIn(g.endpoints...))}, callers)
}

func observe(clients []*clientv3.Client, callers int) func() *outcome {
	o := &outcome{}
	running, stop := context.WithCancel(context.Background())
	var group sync.WaitGroup
	for caller := range callers {
		client := clients[caller%len(clients)]
		ctx, cancel := withDeadline()
		lease := must(client.Grant(ctx, leaseSeconds)).ID
		cancel()
		group.Go(func() { writeReadRenew(running, o, client, fmt.Sprint("/bystander/", os.Getpid(), "/", caller), lease) })
	}
	return func() *outcome {
		stop()
		group.Wait()
		return o
	}
}

// writeReadRenew compares the key's version with the number of puts, which reveals lost and duplicated writes.
func writeReadRenew(running context.Context, o *outcome, client *clientv3.Client, key string, lease clientv3.LeaseID) {
	var sent, acknowledged, version int64
	put := func(ctx context.Context) error {
		_, err := client.Put(ctx, key, "value")
		return err
	}
	get := func(ctx context.Context) error {
		response, err := client.Get(ctx, key)
		if err == nil && len(response.Kvs) > 0 {
			version = response.Kvs[0].Version
		}
		check(err != nil || version >= acknowledged, "%s: version %d after %d puts", key, version, acknowledged)
		return err
	}
	renew := func(ctx context.Context) error {
		_, err := client.KeepAliveOnce(ctx, lease)
		return err
	}
	for ; running.Err() == nil; time.Sleep(bystanderPause) {
		if sent++; o.attempt(put) {
			acknowledged++
		}
		o.attempt(get)
		o.attempt(renew)
	}
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.Duplicates += max(0, version-sent)
}
