// What programs do with etcd's Go client, in the part of its API that 3.4 to 3.7 share.
// The argument lists the endpoints, separated by commas.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// Each request adds its deadline to the HPACK table, so that every connection has to repeat its :authority.
const requests = 600

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	endpoints := strings.Split(os.Args[1], ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 10 * time.Second})
	check(err)

	useKeys(ctx, client)
	useLeases(ctx, client)
	maintain(ctx, client, endpoints)
	fmt.Println("finished")
}

func useKeys(ctx context.Context, client *clientv3.Client) {
	first, err := client.Put(ctx, "keys/start", "")
	check(err)
	watch := client.Watch(ctx, "keys/", clientv3.WithPrefix(), clientv3.WithRev(first.Header.Revision+1))

	for n := 0; n < requests; n++ {
		_, err := client.Put(ctx, fmt.Sprintf("keys/%03d", n), "value")
		check(err)
	}
	for seen := 0; seen < requests; {
		response, isOpen := <-watch
		expect(isOpen && response.Err() == nil, "the watch goes on")
		seen += len(response.Events)
	}

	isAbsent := clientv3.Compare(clientv3.CreateRevision("keys/000"), "=", 0)
	txn, err := client.Txn(ctx).If(isAbsent).Else(clientv3.OpDelete("keys/", clientv3.WithPrefix())).Commit()
	check(err)
	expect(txn.Responses[0].GetResponseDeleteRange().Deleted == requests+1, "all keys are deleted")

	_, err = client.Compact(ctx, txn.Header.Revision)
	check(err)
	_, err = client.Get(ctx, "keys/start", clientv3.WithRev(first.Header.Revision))
	expect(err != nil && strings.Contains(err.Error(), "compacted"), "the past is compacted")
}

func useLeases(ctx context.Context, client *clientv3.Client) {
	session, err := concurrency.NewSession(client)
	check(err)
	election := concurrency.NewElection(session, "election")
	check(election.Campaign(ctx, "me"))

	_, err = client.KeepAliveOnce(ctx, session.Lease())
	check(err)
	leader, err := election.Leader(ctx)
	check(err)
	expect(string(leader.Kvs[0].Value) == "me", "the only candidate leads")

	check(session.Close())
	_, err = election.Leader(ctx)
	expect(err == concurrency.ErrElectionNoLeader, "the key ends with its lease")
}

func maintain(ctx context.Context, client *clientv3.Client, endpoints []string) {
	members, err := client.MemberList(ctx)
	check(err)
	expect(len(members.Members) == len(endpoints), "all members are listed")

	for _, endpoint := range endpoints {
		status, err := client.Status(ctx, endpoint)
		check(err)
		expect(status.Leader != 0, "each member knows the leader")
	}

	snapshot, err := client.Snapshot(ctx)
	check(err)
	size, err := io.Copy(io.Discard, snapshot)
	check(err)
	expect(size > 0, "the snapshot has data")
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func expect(holds bool, what string) {
	if !holds {
		log.Panicf("expected: %s", what)
	}
}
