package join

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Before a node joins, it asks the leader for the members' addresses, and then to connect to the address that
// it has chosen. Neither request changes the cluster state or uses up the token.

// ProbeTime limits each connection that tests an address before a join.
const ProbeTime = 10 * time.Second

// Check is the request that precedes a join.
type Check struct {
	// Join is the request that will follow.
	Join Request `json:"join"`
	// Probe makes the leader connect to the Raft port and the API port of the new node. The node sends
	// ProbeAnswer on each connection.
	Probe bool `json:"probe,omitempty"`
	// Alt is the second address of the new node, if it has one.
	Alt string `json:"alt,omitempty"`
}

// CheckReply is the response to a Check.
type CheckReply struct {
	Leader localnode.Peer `json:"leader"`
	// Hosts lists the addresses of the members' Raft ports, without the port.
	Hosts []string `json:"hosts"`
	// Unreached describes the port of the new node that the leader did not reach, if there is one.
	Unreached string `json:"unreached,omitempty"`
}

// ProbeAnswer returns the text that distinguishes the sender of q from another machine with the same address.
func ProbeAnswer(q *Request) string { return members.RequestOf(q.Request, "probe") }

// RouteCheck is authenticated by the join token in the request.
var RouteCheck = func() api.Endpoint[Check, CheckReply] {
	route := httpapi.NodeRoute[Check, CheckReply]("POST", PathCheck, api.ForAnyone)
	route.Format, route.Feature = clusterformat.JoinCheck, "testing the address of a new node"
	return route
}()

func (jo *Joins) placeCheck(ctx context.Context, who api.Principal, q Check) (httpapi.Placement, error) {
	return jo.exemptValidTokens(ctx, who, q.Join)
}

// check handles a Check on the leader.
func (jo *Joins) check(ctx context.Context, _ api.Principal, q Check) (rep CheckReply, err error) {
	if err := jo.Raft.Settle(ctx); err != nil {
		return rep, localnode.NoLeader(err)
	}
	if _, err := jo.validateJoin(&q.Join); err != nil {
		return rep, err
	}
	own := jo.member.Advertised()
	own.Alt = jo.Identity.Get().Alt
	rep.Leader = localnode.PeerOf(jo.Self().Node, own)
	jo.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Status != members.Left {
				rep.Hosts = append(rep.Hosts, localnode.WithoutPort(r.Addresses.Raft))
			}
		}
	})
	if !q.Probe {
		return rep, nil
	}

	if err := jo.refuseTakenAddress(&q.Join.Node); err != nil {
		return rep, err
	}
	if own.Alt == "" {
		q.Alt = "" // only nodes that both have a second address use it
	}
	for _, port := range []string{q.Join.Node.Addresses.Raft, q.Join.Node.Addresses.API} {
		if err := probe(ctx, ProbeAnswer(&q.Join), multihome.OnHosts(port, multihome.Pair(port, q.Alt))); err != nil {
			rep.Unreached = fmt.Sprintf("%s: %v", port, err)
			break
		}
	}
	return rep, nil
}

// probe returns an error unless the first of addrs that accepts a connection sends answer.
func probe(ctx context.Context, answer string, addrs []string) error {
	ctx, cancel := context.WithTimeout(ctx, ProbeTime)
	defer cancel()
	c, err := multihome.Connect(ctx, addrs...)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if got, _ := io.ReadAll(io.LimitReader(c, int64(len(answer)))); string(got) != answer {
		return errors.New("another machine or service responds at that address")
	}
	return nil
}

// AnswerProbes sends ProbeAnswer on every connection to the listeners, until the caller calls stop. stop
// closes the listeners.
func AnswerProbes(q *Request, listeners []*net.TCPListener) (stop func()) {
	answer := ProbeAnswer(q)
	var wg sync.WaitGroup
	for _, ln := range listeners {
		wg.Go(func() {
			for {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				_, _ = io.WriteString(c, answer) // the leader reports a missing answer
				_ = c.Close()
			}
		})
	}
	return func() {
		for _, ln := range listeners {
			release(ln)
		}
		wg.Wait()
	}
}

// ProbeSelf returns an error unless a connection to addr arrives at one of the listeners, which it closes.
func ProbeSelf(ctx context.Context, addr string, listeners []*net.TCPListener) error {
	q := &Request{Request: rand.Text()}
	defer AnswerProbes(q, listeners)()
	return probe(ctx, ProbeAnswer(q), []string{addr})
}

// release closes ln and frees its port at once, even if a child process still has a copy of the socket
// between its fork and its exec.
func release(ln *net.TCPListener) {
	if raw, err := ln.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = syscall.Shutdown(int(fd), syscall.SHUT_RDWR) })
	}
	_ = ln.Close()
}

// refuseTakenAddress returns an error if another node has the Raft address of n. Raft would refuse the
// address only after the join has been recorded.
func (jo *Joins) refuseTakenAddress(n *members.NewNode) error {
	var owner string
	jo.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Name != n.Name && r.Status != members.Left && r.Addresses.Raft == n.Addresses.Raft {
				owner = r.Name
			}
		}
	})
	if owner != "" {
		return api.Errorf(api.CodeConflict, "give the new node another address, with listen.advertise in its clusterd.toml "+
			"if it has several; if "+owner+" is lost, run "+advice.Run("node replace %s", owner)+" on a member first",
			"join %s: address %s belongs to node %s", n.Name, n.Addresses.Raft, owner)
	}
	for _, s := range jo.Raft.Configuration().Servers {
		if s.ID != n.Name && s.Address == n.Addresses.Raft { // the leader is about to correct the configuration
			return api.Errorf(api.CodeTimeout, "repeat the command",
				"join %s: address %s is still recorded for node %s", n.Name, n.Addresses.Raft, s.ID)
		}
	}
	return nil
}
