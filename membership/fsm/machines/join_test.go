package machines_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// joining returns the command that the leader builds from a join request. Only the joining node
// knows id and proof.
func joining(format uint32, id, proof, node string) members.AddNode {
	return members.AddNode{Request: members.RequestOf(id, proof), Now: epochStart, Token: "t",
		Proof: members.StoredProof(format, proof), Node: newNode(node, machines.Format)}
}

func (l *log) token(format uint32, roles members.Roles) {
	l.t.Helper()
	must[members.Token](l, members.TokenCreate{Now: epochStart, ID: "t", SHA256: members.StoredProof(format, sum("secret")),
		Expires: epochStart.Add(time.Hour), Uses: 1, Roles: roles})
}

func (l *log) reports(node string, format uint32) {
	l.t.Helper()
	if res := l.apply(members.ReportFormat{Node: node, Format: format}); res.Err != nil {
		l.t.Fatal(res.Err)
	}
}

// A reader of the Raft log, a snapshot or -o json learns a member's name and boot ID, and the
// stored form of requests and proofs. None of that is enough to join or to repeat a join.
func TestRaftLogHoldsNoUsableJoinSecret(t *testing.T) {
	t.Parallel()
	for _, format := range []uint32{1, 2} {
		l := bootstrapped(t)
		if format > 1 {
			l.reports("n1", format)
			must[uint32](l, settings.Activate{Format: format})
		}
		l.token(format, members.Roles{Storage: true, Voter: true})
		good := joining(format, "id", sum("secret"), "n2")

		if format > 1 {
			l.refused(joining(format, "id", good.Proof, "n2"), fsm.ErrDenied, 7) // the stored hash is not a proof
		}
		first := must[members.Record](l, good)
		l.refused(joining(format, good.Request, sum("secret"), "n2"), fsm.ErrDenied, 7)
		l.refused(joining(format, first.Request, good.Proof, "n2"), fsm.ErrDenied, 7)
		l.refused(joining(format, "id", sum("wrong"), "n2"), fsm.ErrDenied, 7)
		late := good
		late.Now = epochStart.Add(time.Minute)
		if again := must[members.Record](l, late); again.Index != first.Index {
			t.Errorf("format %d: the joiner's own repeat made %+v", format, again)
		}

		// The response may be lost after the node was admitted. Once the node has reported in, the
		// request can no longer be repeated.
		must[members.Record](l, members.Admit{Now: epochStart, Node: "n2", BootID: "boot-n2", Format: machines.Format})
		must[members.Record](l, late)
		l.reports("n2", machines.Format)
		if format > 1 {
			l.refused(late, fsm.ErrDenied, 7)
			if r := l.member("n2"); r.Request != "" {
				t.Errorf("the record keeps the request: %+v", r)
			}
		}
	}
}

func TestUpgradeInvalidatesFormat1Tokens(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	l.token(1, members.Roles{Storage: true, Voter: true})
	l.reports("n1", 2)
	must[uint32](l, settings.Activate{Format: 2})
	res := l.apply(joining(2, "id", sum("secret"), "n2"))
	if res.Err == nil || !strings.Contains(res.Err.Error(), "created in cluster format 1") {
		t.Errorf("%v", res.Err)
	}
}

// Judge returns the error that AddNode would return, and changes nothing.
func TestJoinValidation(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	l.token(1, members.Roles{Host: true, Storage: true})
	c := joining(1, "id", sum("secret"), "n2")
	var err error
	judge := func() error {
		l.c.Read(func(v machines.View) { err = v.Members.Judge(&c) })
		return err
	}
	if err := judge(); err == nil || !strings.Contains(err.Error(), "roles storage, host, but the node also requests voter") ||
		!strings.Contains(err.Error(), "--roles voter,storage") {
		t.Errorf("%v", err)
	}
	c.Node.Roles.Voter = false
	for range 2 { // Judge does not consume a use of the token
		if err := judge(); err != nil {
			t.Error(err)
		}
	}
	must[members.Record](l, c)
	c.Proof = "x"
	if err := judge(); err == nil || fsm.ExitCode(err) != 2 {
		t.Errorf("a proof of a wrong shape: %v", err)
	}
}

// A fence revokes an initiator name, which targets compare case-insensitively. An eviction applies
// to the kernel, regardless of the node name under which it returns.
func TestMachineCannotEscapeFenceByRejoining(t *testing.T) {
	t.Parallel()
	for _, format := range []uint32{1, 2} {
		l := bootstrapped(t)
		l.reports("n1", 2)
		if format > 1 {
			must[uint32](l, settings.Activate{Format: format})
		}
		fenced := func(node string) {
			l.t.Helper()
			r := l.member(node)
			ev := must[members.Eviction](l, members.Evict{Now: epochStart, Node: node, Incarnation: r.Incarnation,
				BootID: r.BootID, Reason: "silent"})
			must[fencing.Record](l, fencing.Fenced{Now: epochStart, Node: node, Epoch: ev.Epoch,
				Evidence: fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}}})
		}
		try := 0
		joins := func(change func(*members.AddNode)) error {
			l.t.Helper()
			must[members.Token](l, members.TokenCreate{Now: epochStart, ID: fmt.Sprint("t", try),
				SHA256: members.StoredProof(format, sum("secret")), Expires: epochStart.Add(time.Hour), Uses: 1,
				Roles: members.Roles{Storage: true, Voter: true}})
			c := joining(format, "id", sum("secret"), fmt.Sprint("m", try))
			c.Request, c.Token = fmt.Sprint("r", try), fmt.Sprint("t", try)
			try++
			change(&c)
			var err error
			l.c.Read(func(v machines.View) { err = v.Members.Judge(&c) })
			if err != nil && format == 1 {
				return err // in format 1 the state machine would still accept it
			}
			if res := l.apply(c); (res.Err == nil) != (err == nil) {
				t.Errorf("format %d: judged %v, and the log says %v", format, err, res.Err)
			}
			return err
		}
		refused := func(what string, err error) {
			l.t.Helper()
			if err == nil {
				t.Errorf("format %d: %s is let in", format, what)
			}
		}

		refused("a name in another case", joins(func(c *members.AddNode) {
			c.Node.InitiatorName = strings.ToUpper(l.member("n1").InitiatorName)
		}))
		if err := joins(func(c *members.AddNode) { c.Node.Name, c.Node.BootID = "n2", "old" }); err != nil {
			t.Fatal(err)
		}
		was := l.member("n2").InitiatorName
		must[members.Record](l, members.Admit{Now: epochStart, Node: "n2", BootID: "old", Format: 2})
		fenced("n2")
		sameKernel := func(c *members.AddNode) { c.Node.BootID = "old" }
		refused("the kernel of a fenced node", joins(sameKernel))
		if res := l.apply(members.Remove{Node: "n2"}); res.Err != nil {
			t.Fatal(res.Err)
		}
		refused("the kernel of a removed node", joins(sameKernel))

		// Another machine takes the name while the old machine has not been reset.
		if err := joins(func(c *members.AddNode) {
			c.Node.Name, c.Node.BootID, c.Node.InitiatorName = "n2", "new", "iqn.2026-01.org.blockhouse:other"
		}); err != nil {
			t.Fatal(err)
		}
		shut := func() (out []string) {
			l.c.Read(func(v machines.View) {
				for _, x := range v.Members.State().Removed {
					if x.InitiatorName != "" {
						out = append(out, x.InitiatorName)
					}
				}
			})
			return out
		}
		if got := shut(); format > 1 && !slices.Equal(got, []string{was}) {
			t.Errorf("shut out are %v, want %s", got, was)
		}
		if format > 1 {
			refused("the kernel of a node that was replaced", joins(sameKernel))
		}
		if err := joins(func(c *members.AddNode) {
			c.Node.BootID, c.Node.InitiatorName, c.Clean = "old", was, "nothing is left"
		}); err != nil {
			t.Errorf("format %d: a machine that is clean cannot join: %v", format, err)
		}
		if got := shut(); len(got) > 0 {
			t.Errorf("%v is a member's again, and shut out", got)
		}
	}
}
