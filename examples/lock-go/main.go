// Increments a counter under a lock, and then prints each of its values until Ctrl-C.
//
// It uses etcd's own client. ../README.md says how to run it.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	lockName   = "/example/lock"
	counterKey = "/example/counter"
	// The client retries without end while no member answers.
	incrementTimeout = 2 * time.Minute
)

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: lock-go URL...")
	}

	client, err := clientv3.NewFromURLs(os.Args[1:])
	if err != nil {
		log.Fatalf("cannot connect: %v", err)
	}

	revision, err := increment(client)
	if err != nil {
		log.Fatalf("cannot increment %s: %v", counterKey, err)
	}

	log.Fatalf("cannot watch %s: %v", counterKey, watch(client, revision))
}

// increment returns the revision of its write.
func increment(client *clientv3.Client) (int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), incrementTimeout)
	defer cancel()

	// The lock ends with the session's lease, so a crash does not keep it.
	session, err := concurrency.NewSession(client, concurrency.WithContext(ctx))
	if err != nil {
		return 0, err
	}
	defer session.Close()

	lock := concurrency.NewMutex(session, lockName)
	if err := lock.Lock(ctx); err != nil {
		return 0, err
	}

	count, err := read(ctx, client)
	if err != nil {
		return 0, err
	}

	// Fencing: the lease may have expired while this process was paused.
	put := clientv3.OpPut(counterKey, strconv.Itoa(count+1))
	response, err := client.Txn(ctx).If(lock.IsOwner()).Then(put).Commit()
	if err != nil {
		return 0, err
	}
	if !response.Succeeded {
		return 0, errors.New("the lock has expired")
	}
	return response.Header.Revision, nil
}

func read(ctx context.Context, client *clientv3.Client) (int, error) {
	response, err := client.Get(ctx, counterKey)
	if err != nil || len(response.Kvs) == 0 {
		return 0, err
	}
	return strconv.Atoi(string(response.Kvs[0].Value))
}

// watch starts at a revision, so it misses no write since then.
func watch(client *clientv3.Client, revision int64) error {
	for response := range client.Watch(context.Background(), counterKey, clientv3.WithRev(revision)) {
		if err := response.Err(); err != nil {
			return err
		}

		for _, event := range response.Events {
			fmt.Printf("counter: %s\n", event.Kv.Value)
		}
	}
	return errors.New("the client was closed")
}
