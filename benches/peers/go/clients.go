package main

import (
	"context"
	"fmt"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// These match MAX_TASKS and ACQUIRE_TIMEOUT in the Rust worker.
const (
	maxTasks       = 16
	acquireTimeout = 20 * time.Second
)

// A client acquires a key on behalf of a task.
type client func(ctx context.Context, task int, key string) (guard, error)

// A guard is a held lock.
type guard struct {
	// fence is the fencing token, or nil if the library has none.
	fence   *int64
	release func() error
}

func connect(kind, address string, ttl time.Duration) (client, error) {
	switch kind {
	case "redsync":
		return connectRedsync(address, ttl)
	case "etcd-go":
		return connectEtcd(address, ttl)
	}
	return nil, fmt.Errorf("unknown library %q", kind)
}

func connectRedsync(url string, ttl time.Duration) (client, error) {
	options, err := redis.ParseURL(url)
	if err != nil {
		return nil, err
	}
	pool := redis.NewClient(options)
	locks := redsync.New(goredis.NewPool(pool))
	acquire := func(ctx context.Context, _ int, key string) (guard, error) {
		mutex := locks.NewMutex("redsync:"+key, redsync.WithExpiry(ttl))
		release := func() error {
			released, err := mutex.Unlock()
			if err == nil && !released {
				return fmt.Errorf("the lock %q was lost", key)
			}
			return err
		}
		return guard{release: release}, mutex.LockContext(ctx)
	}
	return acquire, pool.Ping(context.Background()).Err()
}

// connectEtcd opens a session per task, because a mutex identifies its holder by the session's
// lease: two tasks with the same session would both acquire the lock.
func connectEtcd(address string, ttl time.Duration) (client, error) {
	connection, err := etcd.New(etcd.Config{Endpoints: []string{address}})
	if err != nil {
		return nil, err
	}
	var sessions [maxTasks]*concurrency.Session
	for task := range sessions {
		sessions[task], err = concurrency.NewSession(connection, concurrency.WithTTL(int(ttl.Seconds())))
		if err != nil {
			return nil, err
		}
	}
	return func(ctx context.Context, task int, key string) (guard, error) {
		mutex := concurrency.NewMutex(sessions[task], "go/"+key)
		if err := mutex.Lock(ctx); err != nil {
			return guard{}, err
		}
		release := func() error { return mutex.Unlock(context.Background()) }
		return guard{fence: &mutex.Header().Revision, release: release}, nil
	}, nil
}
