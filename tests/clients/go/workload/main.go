// Command workload runs the loops that tests/clients/workload.py describes, with go-redis.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// begin go-redis
func connect(secret map[string]string) redis.UniversalClient {
	options := &redis.UniversalOptions{Username: secret["username"], Password: secret["password"]}
	options.Addrs = []string{secret["host"] + ":" + secret["port"]}
	if secret["cluster.nodes"] != "" {
		return redis.NewClusterClient(options.Cluster())
	}
	if secret["sentinel.nodes"] != "" {
		options.Addrs = strings.Split(secret["sentinel.nodes"], ",")
		options.MasterName, options.SentinelPassword = secret["sentinel.master"], secret["sentinel.password"]
	}
	return redis.NewUniversalClient(options)
}

// end

func readSecret(folder string) map[string]string {
	secret := map[string]string{}
	files, _ := filepath.Glob(folder + "/*")
	for _, file := range files {
		value, err := os.ReadFile(file)
		if err != nil {
			log.Fatal(err)
		}
		secret[filepath.Base(file)] = string(value)
	}
	return secret
}

func repeat(target, loop string, pause time.Duration, step func(number int64) error) {
	for ; ; time.Sleep(pause) {
		number := time.Now().UnixMilli()
		if err := step(number); err == nil {
			fmt.Println(time.Now().UnixMilli(), target, loop, "ok", number)
		} else if !errors.Is(err, redis.Nil) {
			fmt.Println(time.Now().UnixMilli(), target, loop, "error", err)
		}
	}
}

func main() {
	const pause = 200 * time.Millisecond
	ctx := context.Background()
	for _, folder := range os.Args[2:] {
		target := filepath.Base(folder)
		key, client := os.Args[1]+":"+target, connect(readSecret(folder))
		subscription := client.Subscribe(ctx, key)
		go repeat(target, "write", pause, func(number int64) error {
			return client.SAdd(ctx, fmt.Sprint(key, ":written:", number%16), number).Err()
		})
		go repeat(target, "send", 10*pause, func(number int64) error {
			if err := client.RPush(ctx, key, number).Err(); err != nil {
				return err
			}
			return client.Publish(ctx, key, number).Err()
		})
		go repeat(target, "read", pause, func(int64) error { return client.BLPop(ctx, time.Second, key).Err() })
		go repeat(target, "subscribe", pause, func(int64) error {
			_, err := subscription.ReceiveMessage(ctx)
			return err
		})
	}
	select {}
}
