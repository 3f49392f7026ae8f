// Command max_age prints the connection ID of 30 commands in 3 s. Arguments: host, port, maximum age in seconds.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

// begin go-redis-max-age
func connectForReads(secret map[string]string, host string, maxAge time.Duration) *redis.Client {
	return redis.NewClient(&redis.Options{
		Addr:            host + ":" + secret["port"],
		Username:        secret["username"],
		Password:        secret["password"],
		ConnMaxLifetime: maxAge,
	})
}

// end

func main() {
	maxAge, err := time.ParseDuration(os.Args[3] + "s")
	if err != nil {
		log.Fatal(err)
	}
	secret := map[string]string{"port": os.Args[2], "username": "default", "password": os.Getenv("PASSWORD")}
	client := connectForReads(secret, os.Args[1], maxAge)
	for range 30 {
		id, err := client.ClientID(context.Background()).Result()
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(id)
		time.Sleep(100 * time.Millisecond)
	}
}
