// Package manual implements manual fencing, in which an operator confirms that a node was reset by
// hand. It provides the texts and rules as pure functions. Package cli does the terminal I/O, and
// node/ commits the record.
//
// The texts match those of fence_ack_manual, because operators and runbooks rely on them.
package manual

import (
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// Word is the only answer that confirms the fence.
const Word = "absolutely"

// Prompt is printed after Warning, without a newline.
const Prompt = "Continue [NO/" + Word + "]? "

// Warning returns the text that precedes the prompt: two lines and a blank line, as
// fence_ack_manual prints them.
func Warning(node string) string {
	return "About to override fencing for " + node +
		".\nImproper use of this command can cause severe file system damage.\n\n"
}

// Accepted reports whether an answer confirms the fence. The answer must be exactly Word, apart
// from surrounding white space.
func Accepted(answer string) bool { return strings.TrimSpace(answer) == Word }

// Confirmed returns an error unless the value of --yes-i-reset-it equals the node name. The flag
// repeats the name in order to catch a wrong variable in a script.
func Confirmed(node, flag string) error {
	if flag == node && node != "" {
		return nil
	}
	return &fsm.Error{
		Kind: fsm.KindInvalid, Op: "fence_manual", Object: node,
		Why:  fmt.Sprintf("--yes-i-reset-it names a different node, %q", flag),
		Next: "repeat the node name: --yes-i-reset-it " + node,
	}
}

// Find returns the open fence of a node, or fence.ErrNoOpenFence if the node has none.
func Find(open []fencing.Open, node string) (fencing.Open, error) {
	for _, o := range open {
		if o.Node == node {
			return o, nil
		}
	}
	e := &fsm.Error{Kind: fsm.KindNoOpenFence, Op: "fence_manual", Object: node, Why: "the node has no open fence",
		Next: "run clusteradm status"}
	if len(open) > 0 {
		names := make([]string, len(open))
		for i, o := range open {
			names[i] = o.Node
		}
		e.Why += "; open fences: " + strings.Join(names, ", ")
		e.Next = "run clusteradm fence list"
	}
	return fencing.Open{}, e
}

// Record returns the command to commit after the operator has confirmed the fence. A reason is
// required, because the history is what people consult after damage has occurred.
func Record(o fencing.Open, operator, reason string, now time.Time) (fencing.Fenced, error) {
	if operator = strings.TrimSpace(operator); operator == "" {
		return fencing.Fenced{}, &fsm.Error{Kind: fsm.KindInvalid, Op: "fence_manual", Object: o.Node,
			Why: "the operator's name is missing"}
	}
	if reason = strings.TrimSpace(reason); reason == "" {
		return fencing.Fenced{}, &fsm.Error{Kind: fsm.KindInvalid, Op: "fence_manual", Object: o.Node,
			Why: "the reason is missing", Next: "use --reason to describe how the node was reset"}
	}
	return fencing.Fenced{
		Now: now.UTC(), Node: o.Node, Epoch: o.Epoch,
		Evidence: fencing.Evidence{Method: fencing.Manual, Operator: operator, Reason: reason},
	}, nil
}
