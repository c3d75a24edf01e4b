package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// twoNetworks returns nodes that are named by digits, of which 1 leads. The nodes in mounted share a
// kernel lockspace. Each word of dead names two nodes whose link on the first network is dead.
func twoNetworks(nodes, voters, mounted, dead string) *View {
	p := &View{Members: &members.State{Members: map[string]*members.Record{}}, Leases: map[string]lease.Seen{},
		Raft: Raft{Leader: "1", Voters: strings.Split(voters, "")}, Locks: &lockspace.State{Spaces: map[string]*lockspace.Space{}}}
	for name, in := range map[string]string{"fs": mounted, lockspace.Own("jobs"): nodes} {
		sp := &lockspace.Space{Name: name, Nodes: map[string]*lockspace.Node{}}
		for n := range strings.SplitSeq(in, "") {
			sp.Nodes[n] = &lockspace.Node{}
		}
		p.Locks.Spaces[name] = sp
	}
	for i, n := range strings.Split(nodes, "") {
		p.Members.Members[n] = &members.Record{Name: n, Index: i + 1, Status: members.Member,
			Addresses: members.Addresses{Raft: "10.0.1." + n + ":7421", Alt: "10.0.2." + n}}
		l := lease.Seen{Left: time.Second}
		for pair := range strings.FieldsSeq(dead) {
			if other := strings.Trim(pair, n); other != pair {
				l.FailedLinks = append(l.FailedLinks, lease.FailedLink{Node: other, Faulty: true, Dead: DLMLinkTimeout})
			}
		}
		p.Leases[n] = l
	}
	return p
}

func TestDLMVictims(t *testing.T) {
	arbiter := func(p *View) { p.Arbiter = &api.Arbiter{State: api.ArbiterReady} }
	for _, c := range []struct {
		name, nodes, voters, mounted, dead string
		change                             func(*View)
		victims                            string
		quorate                            bool
	}{
		{"a cable", "123", "123", "123", "12 23", nil, "2", true},
		{"the leader's cable", "123", "123", "123", "12 13", nil, "1", true},
		{"a node without a mount is the witness", "123", "123", "23", "12 23", nil, "2", true},
		{"the cable of a node without a mount", "123", "123", "13", "12 23", nil, "", true},
		{"a single mount", "123", "123", "2", "12 23", nil, "", true},
		{"the switch", "123", "123", "123", "12 13 23", nil, "32", false},
		{"the smaller partition", "12345", "123", "12345", "13 14 15 23 24 25", nil, "21", false},
		{"two hosts without votes", "12345", "123", "12345", "14 24 34 15 25 35", nil, "54", true},
		{"one pair loses the node without a vote", "1234", "124", "34", "34", nil, "3", true},
		{"another voter is down", "123", "123", "12", "12", func(p *View) { delete(p.Leases, "3") }, "2", false},
		{"two voters", "12", "12", "12", "12", nil, "2", false},
		{"two voters and an arbiter", "12", "12", "12", "12", arbiter, "2", true},
		{"no carrier", "12", "12", "12", "12", func(p *View) { arbiter(p); p.Leases["1"].FailedLinks[0].NoCarrier = true }, "1", true},
		{"the only in-sync replica stays", "123", "123", "23", "23", func(p *View) {
			v := &storage.Volume{}
			v.Config.ISR = []string{"3"}
			p.Storage = &storage.State{Volumes: map[string]*storage.Volume{"v": v}}
		}, "2", true},
		{"only one end reports", "123", "123", "12", "12", func(p *View) { p.Leases["1"].FailedLinks[0].Dead = 0 }, "", true},
		{"the second network", "123", "123", "12", "12", func(p *View) {
			p.Leases["1"].FailedLinks[0].Alt, p.Leases["2"].FailedLinks[0].Alt = true, true
		}, "", true},
	} {
		p := twoNetworks(c.nodes, c.voters, c.mounted, c.dead)
		if c.change != nil {
			c.change(p)
		}
		victims, quorate := DLMVictims(p.LinkInput(), p.Arbiter)
		got := ""
		for _, v := range victims {
			got += v.Node
		}
		if got != c.victims || quorate != c.quorate {
			t.Errorf("%s: victims %q, quorate %v", c.name, got, quorate)
		}
	}
}

func TestNetworkProblemsNameTheFaultyPart(t *testing.T) {
	for dead, want := range map[string][]string{
		"":         nil,
		"12 13":    {"the link of 1 (10.0.1.1) to the first cluster network has failed"},
		"12 13 23": {"the first cluster network has failed at 1 (10.0.1.1), 2 (10.0.1.2), 3 (10.0.1.3)"},
	} {
		p := twoNetworks("123", "123", "", dead)
		var got []string
		for _, x := range networkProblems(*p) {
			got = append(got, x.What)
		}
		if !slices.Equal(got, want) {
			t.Errorf("dead links %q: %q", dead, got)
		}
		if p.onFailedLink("1", lease.Port{Node: "2", Address: "10.0.1.2:7420"}) != (dead != "") ||
			p.onFailedLink("1", lease.Port{Node: "2", Address: "10.0.2.2:7420"}) {
			t.Errorf("dead links %q explain the wrong ports", dead)
		}
	}
	if got := fmt.Sprint(networkProblems(*twoNetworks("123", "123", "123", "12 13 23"))); !strings.Contains(got, "lose its quorum") {
		t.Errorf("the dead DLM links are not reported: %s", got)
	}
}

func TestWhoStrandsMembers(t *testing.T) {
	for _, c := range []struct {
		name, dead, fourth string
		want               bool
	}{
		{"the leader's cable", "12 13", "", true},
		{"all nodes have two addresses", "12 13", "10.0.2.4", false},
		{"another node's cable", "12 23", "", false},
		{"the switch", "12 13 23", "", false},
	} {
		p := twoNetworks("1234", "123", "", c.dead)
		p.Members.Members["4"].Addresses.Alt = c.fourth
		delete(p.Leases, "4")
		if StrandsMembers(p.LinkInput(), "1") != c.want {
			t.Errorf("%s: the result is not %v", c.name, c.want)
		}
	}
}

func TestOnePairBlamesNoLeader(t *testing.T) {
	p := twoNetworks("123", "123", "", "12")
	p.Members.Members["3"].Addresses.Alt = ""
	if StrandsMembers(p.LinkInput(), "1") {
		t.Error("the leader is blamed, although the link of 2 may be the dead one")
	}
}

func TestDeadNetworksBlameOneNode(t *testing.T) {
	recovered := func(p *View) { p.Leases["2"].FailedLinks[1].Dead, p.Leases["3"].FailedLinks[1].Dead = 0, 0 }
	for _, c := range []struct {
		name, dead string
		change     func(*View)
		want       bool
	}{
		{"a port", "12 13", func(*View) {}, true},
		{"a port that has just failed", "12 13", func(p *View) { p.Leases["1"].FailedLinks[0].Dead = time.Second }, false},
		{"one pair", "12", func(*View) {}, false},
		{"the switch", "12 13 23", func(*View) {}, false},
		{"the last port of a returning switch", "12 13 23", recovered, false},
	} {
		p := twoNetworks("123", "123", "", c.dead)
		c.change(p)
		got := DeadNetworks(&p.NodeInput)
		if _, blamed := got["1"]; blamed != c.want || !c.want && len(got) > 0 {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}
