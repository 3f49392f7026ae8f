// Command certificate logs in with the connection Secret in a folder, writes a key, and prints its user.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/redis/go-redis/v9"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	read := func(key string) []byte { return must(os.ReadFile(filepath.Join(os.Args[1], key))) }
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(read("ca.crt"))
	own := must(tls.X509KeyPair(read("tls.crt"), read("tls.key")))
	client := redis.NewClient(&redis.Options{
		Addr:      fmt.Sprintf("%s:%s", read("host"), read("port")),
		TLSConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}},
	})
	ctx := context.Background()
	fmt.Println(must(client.Set(ctx, "key", "value", 0).Result()), must(client.Do(ctx, "ACL", "WHOAMI").Text()))
}
