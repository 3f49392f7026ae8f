// Command check does what applications commonly do with go-redis. Arguments: topology, host, port.
package main

import (
	"context"
	"log"
	"net"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

func connect(topology, address, password string) redis.UniversalClient {
	options := &redis.UniversalOptions{Addrs: []string{address}, Password: password, ClientName: "check"}
	switch topology {
	case "cluster":
		options.RouteByLatency = true
		return redis.NewClusterClient(options.Cluster())
	case "sentinel":
		options.MasterName, options.SentinelPassword = "primary", password
		return redis.NewFailoverClient(options.Failover())
	default:
		return redis.NewClient(options.Simple())
	}
}

func must(step string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", step, err)
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := connect(os.Args[1], net.JoinHostPort(os.Args[2], os.Args[3]), os.Getenv("PASSWORD"))
	defer client.Close()

	must("SET", client.Set(ctx, "{a}string", "value", time.Minute).Err())
	must("script", redis.NewScript("return redis.call('get', KEYS[1])").Run(ctx, client, []string{"{a}string"}).Err())
	must("transaction", client.Watch(ctx, func(tx *redis.Tx) error {
		_, err := tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Incr(ctx, "{a}counter").Err() })
		return err
	}, "{a}counter"))
	must("SCAN", client.Scan(ctx, 0, "*", 10).Err())
	must("INFO", client.Info(ctx).Err())

	patterns, sharded := client.PSubscribe(ctx, "news.*"), client.SSubscribe(ctx, "orders")
	for _, subscription := range []*redis.PubSub{patterns, sharded} {
		_, err := subscription.Receive(ctx)
		must("subscribe", err)
	}
	must("PUBLISH", client.Publish(ctx, "news.today", "hello").Err())
	must("SPUBLISH", client.SPublish(ctx, "orders", "hello").Err())
	for _, subscription := range []*redis.PubSub{patterns, sharded} {
		_, err := subscription.ReceiveMessage(ctx)
		must("receive", err)
	}
}
