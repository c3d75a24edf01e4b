// Package drive decides the next step in fencing an evicted node. The package is pure: the leader
// passes in the cluster state and its own observations, and executes the single action that is
// returned. All essential state is in the Raft log. So a new leader continues where the old one
// stopped, and a deposed leader that has not noticed yet cannot commit anything.
//
// Fencing proceeds as follows (SAFETY §3):
//
//   - Target-level fencing (the "cut") starts automatically with the eviction, because the targets
//     see the open fence in their records. It is the first method of every node.
//   - Meanwhile the methods of the plan are tried, one attempt at a time. Each attempt is committed
//     before it acts. The first confirmation from any method closes the fence.
//   - A victim that runs a service or serves foreign disks is an exception. If it has a power
//     fencing method, only such a method closes its fence.
//   - An attempt whose executor is gone is abandoned only after its deadline, because the attempt
//     may still act until then.
package drive

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/plan"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// Volume is a volume that the victim could access.
type Volume struct {
	UUID, Name string
	Primary    string // node whose target serves it
	// Silent reports that the target's node has no lease, because it was evicted or has not
	// renewed. Since is when that began, on the leader's clock.
	Silent bool
	Since  env.Boot
	// Pauses reports that the primary may have been paused without noticing, as a virtual machine
	// can be. Elapsed time then does not prove that it has stopped.
	Pauses bool
}

// Input holds everything that a decision depends on.
type Input struct {
	Open    fencing.Open
	Running []fencing.Attempt // attempts against the victim, from any of its fences
	History []fencing.Record  // records of this fence, oldest first
	Plan    plan.Plan
	Members []plan.Candidate // possible executors: active members with a lease
	Volumes []Volume
	// Beyond describes the shared data that the victim may write on disks that no target of the
	// cluster serves, or under initiator names that the targets do not revoke. If it is not empty,
	// target-level fencing is not sufficient.
	Beyond string
	// NeedsPower is the reason why the victim must be powered off, such as "it runs service db".
	// Plan then contains only power fencing methods, and the driver closes the fence on no other
	// evidence. NeedsPower is empty if the victim needs no power fencing or has no such method.
	NeedsPower string
	// Silence is how long a target can keep serving after its node lease has expired: T_orphan plus
	// the margin for clock rates.
	Silence time.Duration
	TTL     time.Duration // duration of a node lease
	Wall    time.Time     // for timestamps in the Raft log
	Now     env.Boot      // for measuring waits
}

// Act is the next action. At most one of Start, End and Close is set. If none is set, the caller
// checks again later.
type Act struct {
	Start *fencing.FenceStart
	End   *fencing.FenceEnd
	Close *fencing.Fenced
	Why   string // one line for status: what the fence is waiting for
}

// CutPatience is how long a fence waits for the targets alone before it also tries the first
// configured method. If no method is configured, the fence keeps waiting.
const CutPatience = 3 * time.Second

// grace is added to the time for an attempt's steps, so that the executor can commit the result.
const grace = 5 * time.Second

// Driver drives one fence. It holds only retry timing, which is safe to lose.
type Driver struct {
	began env.Boot // when this leader first saw the fence
	tried int      // number of finished attempts seen
	due   env.Boot // earliest time of the next attempt
	begun bool
	runs  attemptTimes
}

// attemptTimes records when this leader first saw each attempt running. An attempt may act for the
// duration that it was given at its start, on whichever node it runs. That duration is measured on
// this leader's boot clock, from no earlier than the start, because the wall clocks of two leaders
// may differ by any amount.
type attemptTimes map[uint64]env.Boot

// expired reports whether the executor's time for the attempt has elapsed.
func (r attemptTimes) expired(a *fencing.Attempt, now env.Boot) bool {
	since, ok := r[a.ID]
	if !ok {
		since, r[a.ID] = now, now
	}
	return now.Sub(since) >= a.Deadline.Sub(a.Started) || mutation.Off(mutation.AttemptHasDeadline)
}

// abandon returns the command that abandons an attempt whose executor reported no result.
func abandon(a *fencing.Attempt, wall time.Time) *fencing.FenceEnd {
	if wall.Before(a.Deadline) {
		wall = a.Deadline // the deadline was set from another node's wall clock
	}
	return &fencing.FenceEnd{Now: wall, Attempt: a.ID, Outcome: fencing.Abandoned, ExitCode: -1,
		Output: fmt.Sprintf("%s did not report a result by the deadline", a.Executor)}
}

// Next returns the next action. It never returns the same Start twice for a position, because by
// the next call the attempt is running or has finished.
func (d *Driver) Next(in *Input) Act {
	if !d.begun {
		d.begun, d.began, d.runs = true, in.Now, attemptTimes{}
	}
	o := &in.Open
	cut := in.cut()
	if len(cut.waiting) == 0 && len(cut.acks)+len(cut.silent) > 0 && in.Beyond == "" && in.NeedsPower == "" {
		return Act{Close: &fencing.Fenced{Now: in.Wall, Node: o.Node, Epoch: o.Epoch, Evidence: fencing.Evidence{
			Method: fencing.Target, Acks: cut.acks, Silent: cut.silent, Pending: slices.Concat(cut.pending, cut.silent),
			Output: cut.text()}}, Why: "all targets have revoked the node's access"}
	}
	ended := in.ended()
	for _, r := range ended {
		if (r.Outcome == fencing.OK || mutation.Off(mutation.SuccessFences)) && r.Method == fencing.Agent &&
			(r.Power || in.NeedsPower == "") {
			return Act{Close: &fencing.Fenced{Now: in.Wall, Node: o.Node, Epoch: o.Epoch, Evidence: fencing.Evidence{
				Method: fencing.Agent, Attempt: r.Attempt, Pending: slices.Concat(cut.pending, cut.silent, cut.names()),
				Output: tail(r.Text)}},
				Why: "attempt " + fmt.Sprint(r.Attempt) + " succeeded"}
		}
	}
	for _, a := range in.Running {
		if a.Epoch != o.Epoch {
			continue // belongs to an older fence; only Admit has to wait for it
		}
		if !d.runs.expired(&a, in.Now) {
			return Act{Why: fmt.Sprintf("fence attempt %d to finish (device %s, run by %s, deadline %s UTC)",
				a.ID, a.Device, a.Executor, a.Deadline.UTC().Format(time.TimeOnly))}
		}
		return Act{End: abandon(&a, in.Wall), Why: "the node that ran the fence attempt did not report a result"}
	}
	pos, ok := in.Plan.Start()
	if !ok {
		// Released versions of fence_node recognize this state by its text.
		who := "an operator who has reset it"
		if in.Beyond != "" {
			who += ", because it may write to " + fencing.ExplainBeyond(in.Beyond)
		}
		return Act{Why: cmp.Or(cut.why(), who+": "+advice.Run("fence_manual %s", o.Node))}
	}
	var pause time.Duration
	for range ended {
		pos, pause = in.Plan.Failed(pos, len(in.Plan.Methods[pos.Method].Executors(o.Node, in.Members)))
	}
	if d.tried != len(ended) {
		d.tried, d.due = len(ended), in.Now.Add(pause)
	}
	if wait := d.began.Add(CutPatience).Sub(in.Now); wait > 0 && len(cut.waiting) > 0 && in.NeedsPower == "" {
		return Act{Why: cut.why()}
	}
	if in.Now < d.due {
		return Act{Why: fmt.Sprintf("%s in %v", in.Plan.Describe(pos), d.due.Sub(in.Now).Round(time.Second))}
	}
	who, err := in.Plan.Executor(pos, in.Members)
	if err != nil {
		return Act{Why: err.Error()}
	}
	m := in.Plan.Methods[pos.Method]
	return Act{Start: &fencing.FenceStart{
		Request: fmt.Sprintf("%s/%d/%d", o.Node, o.Epoch, len(ended)+1), Now: in.Wall, Node: o.Node, Epoch: o.Epoch,
		Method: m.Kind, Device: m.Name, Executor: who, Deadline: in.Wall.Add(Budget(m, in.TTL)),
	}, Why: in.Plan.Describe(pos)}
}

// Budget returns how long an attempt of a method may take. It is the sum of the steps, plus one
// lease period because the executor may see the attempt that late, plus a margin for clocks that
// run slower than the leader's.
func Budget(m plan.Planned, ttl time.Duration) time.Duration {
	var steps time.Duration
	for _, s := range m.Steps {
		steps += s.Wait() + cmp.Or(s.Timeout, agent.DefaultTimeout)
	}
	return steps + steps/10 + ttl + grace
}

// Executor returns how much time the executor may use, counted from when it sees the attempt. After
// that a leader may abandon the attempt.
func Executor(a *fencing.Attempt, ttl time.Duration) time.Duration {
	given := a.Deadline.Sub(a.Started)
	return given - ttl - given/20
}

// ended returns the end records of this fence's attempts, oldest first.
func (in *Input) ended() []fencing.Record {
	var out []fencing.Record
	for _, r := range in.History {
		if r.Event == fencing.EventEnd && r.Node == in.Open.Node && r.Epoch == in.Open.Epoch {
			out = append(out, r)
		}
	}
	return out
}

// cutState groups the volumes by the state of target-level fencing.
type cutState struct {
	acks []string // nodes that acknowledged
	// silent holds the UUIDs of the volumes whose target must have stopped accepting I/O by now.
	// Writes that the target had already submitted to its disk may still complete. So these volumes
	// stay pending until their primary returns and acknowledges the cut. No other node has them.
	silent []string
	// pending holds the UUIDs of the volumes whose target is in an unknown state. They are
	// suspended until their primary acknowledges the cut.
	pending []string
	waiting []Volume // volumes whose target may still be serving and has not acknowledged
}

func (in *Input) cut() (c cutState) {
	for _, v := range in.Volumes {
		by, acked := in.Open.Cuts[v.UUID]
		over := v.Silent && (in.Now.Sub(v.Since) >= in.Silence || mutation.Off(mutation.SilenceHasItsTime))
		switch {
		case acked:
			if !slices.Contains(c.acks, by) {
				c.acks = append(c.acks, by)
			}
		case over && (!v.Pauses || mutation.Off(mutation.PauseProvesNothing)):
			c.silent = append(c.silent, v.UUID)
		case over:
			c.pending = append(c.pending, v.UUID)
		default:
			c.waiting = append(c.waiting, v)
		}
	}
	slices.Sort(c.acks)
	return c
}

// names returns the UUIDs of the volumes in c.waiting.
func (c *cutState) names() (out []string) {
	for _, v := range c.waiting {
		out = append(out, v.UUID)
	}
	return out
}

func (c *cutState) why() string {
	if len(c.waiting) == 0 {
		return ""
	}
	by := map[string][]string{}
	var nodes []string
	for _, v := range c.waiting {
		if by[v.Primary] == nil {
			nodes = append(nodes, v.Primary)
		}
		by[v.Primary] = append(by[v.Primary], v.Name)
	}
	slices.Sort(nodes)
	for i, n := range nodes {
		nodes[i] = n + " (" + strings.Join(by[n], ", ") + ")"
	}
	return "acknowledgment of target-level fencing from " + strings.Join(nodes, "; ")
}

func (c *cutState) text() string {
	var s []string
	if len(c.acks) > 0 {
		s = append(s, "access revoked by "+strings.Join(c.acks, ", "))
	}
	if len(c.silent) > 0 {
		s = append(s, plural(len(c.silent), "volume is", "volumes are")+" no longer served")
	}
	if len(c.pending) > 0 {
		s = append(s,
			"revocation pending on "+plural(len(c.pending), "volume, which stays", "volumes, which stay")+" suspended")
	}
	return strings.Join(s, "; ")
}

func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return strconv.Itoa(n) + " " + many
}

func tail(s string) string {
	if len(s) > fencing.MaxOutput {
		s = s[len(s)-fencing.MaxOutput:]
	}
	return strings.ToValidUTF8(s, "?")
}
