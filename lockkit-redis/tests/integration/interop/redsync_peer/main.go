// Operates redsync mutexes on command. The arguments are the addresses of the Redis servers.
//
// A command is a line with an operation, a space and a lock name. Each prints one line.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/go-redsync/redsync/v4"
	pools "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func main() {
	var servers []pools.Pool
	for _, address := range os.Args[1:] {
		servers = append(servers, goredis.NewPool(redis.NewClient(&redis.Options{Addr: address})))
	}
	locks := redsync.New(servers...)
	mutexes := map[string]*redsync.Mutex{}
	fmt.Println("ready")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		operation, name, _ := strings.Cut(input.Text(), " ")
		if mutexes[name] == nil {
			mutexes[name] = locks.NewMutex(name, redsync.WithExpiry(time.Minute),
				redsync.WithTries(200), redsync.WithRetryDelay(50*time.Millisecond))
		}
		fmt.Println(run(operation, mutexes[name]))
	}
}

func run(operation string, mutex *redsync.Mutex) string {
	switch operation {
	case "try":
		return acquired(mutex.TryLock())
	case "acquire":
		return acquired(mutex.Lock())
	case "release":
		if released, _ := mutex.Unlock(); released {
			return "released"
		}
		return "lost"
	}
	return "unknown operation"
}

func acquired(err error) string {
	var taken *redsync.ErrTaken
	switch {
	case err == nil:
		return "granted"
	case errors.As(err, &taken):
		return "refused"
	}
	return strings.ReplaceAll(err.Error(), "\n", " ")
}
