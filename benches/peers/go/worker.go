package main

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// A keyState checks mutual exclusion and fencing token order on one key. It lasts for all workloads.
type keyState struct {
	name    string
	holders int
	fence   int64
}

// A run is one execution of a workload.
type run struct {
	work  work
	start time.Time

	// mutex guards the fields below, and every keyState.
	mutex  sync.Mutex
	sample sample
	// The latest holder and release time, for the hand-over workload.
	holder        int
	holderChanged *sync.Cond
	releasedAt    time.Time
}

func runWorkload(w work, clients []client, keys map[int]*keyState) sample {
	r := &run{work: w, start: time.Now(), holder: -1}
	r.sample = sample{Waits: []int64{}, Shares: make([]int, w.Tasks)}
	r.holderChanged = sync.NewCond(&r.mutex)
	var tasks sync.WaitGroup
	for task := range w.Tasks {
		index := w.First + task
		if w.Contended {
			index = maxTasks
		}
		if keys[index] == nil {
			keys[index] = &keyState{name: "key:" + strconv.Itoa(index)}
		}
		key := keys[index]
		tasks.Go(func() { r.runTask(task, clients[task%len(clients)], key) })
	}
	tasks.Wait()
	r.sample.Seconds = time.Since(r.start).Seconds()
	return r.sample
}

func (r *run) runTask(task int, acquire client, key *keyState) {
	cycles, failed, lost := 0, 0, 0
	for ; r.continuesAfter(cycles); cycles++ {
		if r.work.Handover {
			r.awaitOtherHolder(task)
		}
		since := time.Now()
		held, err := attempt(acquire, task, key)
		for ; err != nil; held, err = attempt(acquire, task, key) {
			failed++
			time.Sleep(time.Millisecond)
		}
		r.enter(task, key, held.fence, since)
		r.hold(held.fence)
		r.leave(key)
		if held.release() != nil {
			lost++
		}
	}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.sample.Shares[task] = cycles
	r.sample.Cycles += cycles
	r.sample.Failed += failed
	r.sample.Lost += lost
}

func attempt(acquire client, task int, key *keyState) (guard, error) {
	ctx, cancel := context.WithTimeout(context.Background(), acquireTimeout)
	defer cancel()
	return acquire(ctx, task, key.name)
}

func (r *run) continuesAfter(cycles int) bool {
	if r.work.Cycles > 0 {
		return cycles < r.work.Cycles
	}
	return time.Since(r.start).Seconds() < r.work.Seconds
}

func (r *run) awaitOtherHolder(task int) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	for r.holder == task {
		r.holderChanged.Wait()
	}
}

// enter records a grant for an acquire that started at since.
func (r *run) enter(task int, key *keyState, fence *int64, since time.Time) {
	now := time.Now()
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if key.holders > 0 {
		r.sample.Overlaps++
	}
	key.holders++
	if fence != nil {
		if *fence <= key.fence {
			r.sample.Disorders++
		}
		key.fence = max(key.fence, *fence)
	}
	if r.work.Handover {
		since, r.holder = r.releasedAt, task
		r.holderChanged.Broadcast()
	}
	if !since.IsZero() {
		r.sample.Waits = append(r.sample.Waits, now.Sub(since).Microseconds())
	}
}

func (r *run) hold(fence *int64) {
	r.reportEvent(fence)
	if r.work.Hold > 0 {
		// time.Sleep would round the hold up to the millisecond resolution of Go's poller.
		left := syscall.NsecToTimespec(int64(r.work.Hold*1e9) + rand.Int64N(1e6))
		for syscall.Nanosleep(&left, &left) == syscall.EINTR {
		}
	}
	r.reportEvent(fence)
}

func (r *run) leave(key *keyState) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	key.holders--
	r.releasedAt = time.Now()
}

func (r *run) reportEvent(fence *int64) {
	if r.work.ReportEvents {
		emit(lockEvent{At: float64(time.Now().UnixMicro()) / 1e6, Fence: fence})
	}
}
