package status

import (
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// Fences returns the open fences and what each of them is waiting for.
func Fences(p View) []api.Fence {
	out := []api.Fence{}
	for _, f := range p.Fences {
		out = append(out, fenceOf(f, p.FenceWhy[f.Node]))
	}
	return out
}

func fenceOf(f fencing.Open, why string) api.Fence {
	if why == "" {
		// The fence_node of release 0.2.0 and older matches "an operator who has reset it".
		why = "manual confirmation by an operator who has reset it: " + advice.Run("fence_manual %s", f.Node)
	}
	return api.Fence{Node: f.Node, Incarnation: f.Incarnation, Epoch: f.Epoch, Since: f.Since, Reason: f.Reason,
		Attempts: f.Attempts, Waiting: why}
}

// Evidence returns a description of a fence confirmation.
func Evidence(e fencing.Evidence) string {
	switch e.Method {
	case fencing.Manual:
		return "manual: " + e.Operator + ": " + e.Reason
	}
	return strings.TrimSuffix(string(e.Method)+": "+e.Output, ": ")
}

// FenceEvent converts an entry of the fence history to its API form.
func FenceEvent(r fencing.Record) api.FenceEvent {
	ev := map[fencing.Event]string{
		fencing.EventEvicted: "evict", fencing.EventStart: "start", fencing.EventEnd: "end", fencing.EventFenced: "fenced",
		fencing.EventAdmit: "admit", fencing.EventHeld: "keep-out", fencing.EventLetIn: "let-in",
	}[r.Event]
	out := api.FenceEvent{Index: r.Index, Time: r.At, Node: r.Node, Incarnation: r.Incarnation, Epoch: r.Epoch,
		Event: ev, Method: string(r.Method), Reason: r.Text}
	if r.Evidence != nil {
		out.Method, out.Operator, out.Evidence = string(r.Evidence.Method), r.Evidence.Operator, r.Evidence.Output
		if r.Evidence.Reason != "" {
			out.Reason = r.Evidence.Reason
		}
	}
	return out
}
