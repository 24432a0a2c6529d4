// The lock of etcd's own client. dev/bench/src/peers/driver.rs describes the protocol.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"golang.org/x/sys/unix"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Mutexes of one session do not exclude each other, so every task has a session of its own.
type pool struct {
	clients  map[int]*clientv3.Client
	sessions map[[2]int]*concurrency.Session
}

func (p pool) session(address string, client, task int) *concurrency.Session {
	var err error
	if p.clients[client] == nil {
		p.clients[client], err = clientv3.New(clientv3.Config{Endpoints: []string{address}})
		check(err)
	}
	key := [2]int{client, task}
	if p.sessions[key] == nil {
		p.sessions[key], err = concurrency.NewSession(p.clients[client])
		check(err)
	}
	return p.sessions[key]
}

// Counts the grants between `from` and `end`. Holds are timed by a timerfd, as in the Rust driver.
func work(mutex *concurrency.Mutex, holders *atomic.Int32, hold time.Duration, from, end time.Time) (grants int) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK)
	check(err)
	timer, expirations := os.NewFile(uintptr(fd), "hold"), make([]byte, 8)
	defer timer.Close()
	for time.Now().Before(end) {
		check(mutex.Lock(context.Background()))
		if holders.Add(1) != 1 {
			log.Fatal("two holders")
		}
		if now := time.Now(); now.After(from) && now.Before(end) {
			grants++
		}
		if hold > 0 {
			check(unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(hold.Nanoseconds())}, nil))
			_, err = timer.Read(expirations)
			check(err)
		}
		holders.Add(-1)
		check(mutex.Unlock(context.Background()))
	}
	return grants
}

func main() {
	p := pool{map[int]*clientv3.Client{}, map[[2]int]*concurrency.Session{}}
	for {
		var library, address string
		var clients, tasks, names, holdUs, lengthMs, readPercent, limit, leadInMs int
		if _, err := fmt.Scan(&library, &address, &clients, &tasks, &names, &holdUs, &lengthMs, &readPercent, &limit, &leadInMs); err != nil {
			return
		}
		mutexes, holders, grants := make([]*concurrency.Mutex, tasks), make([]atomic.Int32, names), make([]int, tasks)
		for task := range mutexes {
			mutexes[task] = concurrency.NewMutex(p.session(address, task%clients, task), fmt.Sprint("/peer/", task%names))
		}
		from := time.Now().Add(time.Duration(leadInMs) * time.Millisecond)
		end := from.Add(time.Duration(lengthMs) * time.Millisecond)
		var running sync.WaitGroup
		for task, mutex := range mutexes {
			running.Go(func() {
				grants[task] = work(mutex, &holders[task%names], time.Duration(holdUs)*time.Microsecond, from, end)
			})
		}
		running.Wait()
		for _, count := range grants {
			fmt.Print(count, " ")
		}
		fmt.Println()
	}
}
