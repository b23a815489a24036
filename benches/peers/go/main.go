// The worker process for redsync and etcd's Go client. Like ../src/worker.rs, it reads workloads
// from stdin and writes results to stdout, as JSON lines. ../src/work.rs describes the messages.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"
)

type work struct {
	Tasks           int     `json:"tasks"`
	Contended       bool    `json:"contended"`
	SeparateClients bool    `json:"separate_clients"`
	First           int     `json:"first"`
	Seconds         float64 `json:"seconds"`
	Cycles          int     `json:"cycles"`
	Hold            float64 `json:"hold"`
	Handover        bool    `json:"handover"`
	ReportEvents    bool    `json:"report_events"`
}

type sample struct {
	Cycles    int     `json:"cycles"`
	Shares    []int   `json:"shares"`
	Failed    int     `json:"failed"`
	Lost      int     `json:"lost"`
	Seconds   float64 `json:"seconds"`
	Waits     []int64 `json:"waits"`
	Overlaps  int     `json:"overlaps"`
	Disorders int     `json:"disorders"`
}

type lockEvent struct {
	At    float64 `json:"at"`
	Fence *int64  `json:"fence"`
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: worker KIND ADDRESS TTL_SECONDS")
	}
	ttl, err := time.ParseDuration(os.Args[3] + "s")
	exitOnError("invalid TTL", err)
	var clients []client
	firstClients := func(count int) []client {
		for len(clients) < count {
			next, err := connect(os.Args[1], os.Args[2], ttl)
			exitOnError("failed to connect", err)
			clients = append(clients, next)
		}
		return clients[:count]
	}
	firstClients(1)
	// An empty line signals readiness.
	fmt.Println()
	keys := map[int]*keyState{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var w work
		exitOnError("invalid workload JSON", json.Unmarshal(lines.Bytes(), &w))
		count := 1
		if w.SeparateClients {
			count = w.Tasks
		}
		emit(runWorkload(w, firstClients(count), keys))
	}
}

func emit(message any) {
	exitOnError("failed to write to stdout", json.NewEncoder(os.Stdout).Encode(message))
}

func exitOnError(context string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", context, err)
	}
}
