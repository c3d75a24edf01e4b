package recovery

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// settleTime is how long the operator watches unchanged advice before following it. Most problems
// go away sooner, and status also names the commands for nodes that never return.
const settleTime = 4 * time.Second

// recover switches machines on, and follows the advice of status until the cluster is healthy. It
// fails the test if two histories serve, or if the advice leads nowhere.
func (w *world) recover(machines []*cluster.Node) {
	w.t.Helper()
	w.powerOn(machines...)
	start := time.Now()
	last, since := "", start
	testwait.Until(w.t, "the advice leads to a healthy cluster", 2*patience, func() error {
		if err := w.twoSides(); err != nil {
			w.t.Fatalf("%v\n%s", err, w.report())
		}
		err := w.healthy()
		if err == nil {
			return nil
		}
		n, command := w.advice()
		if now := fmt.Sprint(err, command); now != last {
			last, since = now, time.Now()
		}
		if command != "" && time.Since(since) > settleTime {
			w.follow(n, command)
			last = ""
		}
		return w.explained(err, start, 2*patience)
	})
}

// actions are the beginnings of the suggested commands that the operator follows, most urgent first.
// Other commands only show something, or give up data or nodes that are not lost here.
var actions = []string{
	"clusteradm leave --force",
	"clusteradm init NAME",
	"clusteradm upgrade run",
	"clusteradm cluster recover FILE",
	"clusteradm volume replica add",
	"clusteradm quorum two-node --arbiter",
}

// advice returns the most urgent command that status suggests on any member.
func (w *world) advice() (on *cluster.Node, command string) {
	best := len(actions)
	for _, n := range running(w.members) {
		s, err := n.Status()
		if err != nil {
			continue
		}
		for _, p := range s.Problems {
			if i := slices.IndexFunc(actions, func(a string) bool {
				return strings.HasPrefix(p.Command, a)
			}); i >= 0 && i < best {
				best, on, command = i, n, p.Command
			}
		}
	}
	return on, command
}

// follow runs a suggested command, filling in the values that only the operator knows. A failure is
// only logged, because status must then suggest the next step.
func (w *world) follow(n *cluster.Node, command string) {
	w.t.Helper()
	switch {
	case strings.HasPrefix(command, "clusteradm init NAME"): // status offers join or init
		w.join(n)
		return
	case strings.HasPrefix(command, "clusteradm quorum two-node"):
		w.newArbiter()
		return
	case strings.HasPrefix(command, "clusteradm cluster recover FILE"):
		command = "clusteradm " + w.restoreCommand()
	}
	said, err := n.Type(w.t.Context(), command)
	w.t.Logf("following the advice (%v):\n%s", err, said)
}

// join makes a machine that belongs to no cluster a member. If the cluster still lists its name,
// that node is removed first.
func (w *world) join(n *cluster.Node) {
	w.t.Helper()
	var via *cluster.Node
	var listed bool
	w.eventually("a member has a quorum", func() error {
		s, err := w.status()
		for _, m := range running(w.members) {
			if m.Name == s.Quorum.Leader && m != n {
				via, listed = m, slices.ContainsFunc(s.Nodes, func(x api.Node) bool { return x.Name == n.Name })
				return nil
			}
		}
		return errors.Join(fmt.Errorf("the leader is %q", s.Quorum.Leader), err)
	})
	if listed {
		w.remove(via, n.Name)
	}
	w.must(n, "join %s@%s:7420", strings.TrimSpace(w.must(via, "token create -q")), via.IP)
}

// remove removes a node that is off. If the removal is refused, it first runs the suggested
// commands.
func (w *world) remove(via *cluster.Node, node string) {
	w.t.Helper()
	w.eventually("node "+node+" is removed", func() error {
		out, err := w.run(via, "node remove %s --yes", node)
		_, next, _ := strings.Cut(strings.TrimSpace(out), "next: clusteradm ")
		if strings.HasPrefix(next, "node replace ") {
			_, failed := w.run(via, "%s --yes", next)
			return errors.Join(err, failed)
		}
		return err
	})
	w.t.Logf("%s# clusteradm node remove %s", via.Name, node)
}
