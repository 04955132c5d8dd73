// A writer with go-redis, for test_sentinel.py. The arguments are the password and the ports of the nodes.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

func main() {
	logging.Disable()
	password := os.Args[1]
	var nodes []string
	for _, port := range os.Args[2:] {
		nodes = append(nodes, "127.0.0.1:"+port)
	}
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:       "mymaster",
		SentinelAddrs:    nodes,
		Password:         password,
		SentinelPassword: password,
		ReadTimeout:      time.Second,
		MaxRetries:       -1,
	})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		for client.Set(context.Background(), "go-redis:"+lines.Text(), "done", 0).Err() != nil {
			time.Sleep(50 * time.Millisecond)
		}
		fmt.Println(lines.Text())
	}
}
