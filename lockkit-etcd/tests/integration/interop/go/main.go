// Drives concurrency.Mutex on the etcd server in the first argument.
//
// Reads one command per line from standard input and prints one response:
//
//	lock NAME    waits, and prints "granted" and the create revision of the key
//	try NAME     the same, or "refused" if the lock is busy
//	unlock NAME  prints "released"
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:2], DialTimeout: 20 * time.Second})
	check(err)
	session, err := concurrency.NewSession(client)
	check(err)
	ctx := context.Background()
	held := map[string]*concurrency.Mutex{}
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		command, name, _ := strings.Cut(commands.Text(), " ")
		if command == "unlock" {
			check(held[name].Unlock(ctx))
			fmt.Println("released")
			continue
		}
		mutex := concurrency.NewMutex(session, name)
		acquire := mutex.Lock
		if command == "try" {
			acquire = mutex.TryLock
		}
		err := acquire(ctx)
		if errors.Is(err, concurrency.ErrLocked) {
			fmt.Println("refused")
			continue
		}
		check(err)
		held[name] = mutex
		response, err := client.Get(ctx, mutex.Key())
		check(err)
		fmt.Println("granted", response.Kvs[0].CreateRevision)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
