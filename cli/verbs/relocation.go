package verbs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

// followRelocation shows the progress of a relocation until it ends. It gives up if every remaining
// move is blocked, or the cluster does not respond, for longer than --timeout.
func (a *app) followRelocation(ctx context.Context, r api.Relocation, read api.Request[api.Relocation], name, show string) error {
	bar := a.progress()
	defer bar.clear()
	if r.State == api.RelocationRunning {
		bar.update("moving replicas", r.Copied, r.Size)
		loop, lastActive := a.longWait(), time.Now()
		loop.Interval = 500 * time.Millisecond // each request makes the leader plan the moves
		var err error
		r, err = poll.Until(ctx, loop, reader(a, read), func(r api.Relocation) (bool, error) {
			bar.update("moving replicas", r.Copied, r.Size)
			if err := blockedRelocation(r, name, show); err == nil {
				lastActive = time.Now()
			} else if time.Since(lastActive) > a.timeout {
				return false, err
			}
			return r.State != api.RelocationRunning, nil
		})
		if poll.AsExpired(err) != nil {
			bar.clear()
			fmt.Fprintf(a.Err, "%s continues in the background; to see the progress, run %s\n", name, show)
		}
		if err != nil {
			return err
		}
	}
	bar.clear()
	if r.State != api.RelocationFinished {
		return api.Errorf(api.CodeConflict, show, "%s was stopped before it had finished", name)
	}
	return a.printOutcome(r, name+" has finished")
}

// blockedRelocation returns an error if moves remain and all of them are blocked.
func blockedRelocation(r api.Relocation, name, show string) error {
	i := slices.IndexFunc(r.Moves, func(m api.Move) bool { return m.State == api.MoveBlocked })
	if i < 0 || slices.ContainsFunc(r.Moves, func(m api.Move) bool {
		return m.State == api.MovePending || m.State == api.MoveRunning
	}) {
		return nil
	}
	return api.Errorf(api.CodeRefused, show, "%s is blocked, and continues when the cause is resolved; volume %s: %s",
		name, r.Moves[i].Volume, r.Moves[i].Reason)
}

// printOutcome prints the document for a program, or one line for a person.
func (a *app) printOutcome(r api.Relocation, text string) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, r)
	}
	fmt.Fprintln(a.Err, clean(text))
	return nil
}

// printRelocation prints the moves of a relocation, their effect on the nodes, and a summary.
func (a *app) printRelocation(r api.Relocation, summary string) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, r)
	}
	if len(r.Moves) > 0 {
		a.printMoves(r.Moves)
		fmt.Fprintln(a.Out)
	}
	if len(r.Nodes) > 0 {
		tableOf(a, r.Nodes, view[api.NodeShare]{cols: []col[api.NodeShare]{
			{head: "NODE", cell: func(n api.NodeShare) string { return n.Node }},
			{head: "SHARE", right: true, cell: func(n api.NodeShare) string { return size.Format(n.Share) }},
			{head: "PROVISIONED", cell: func(n api.NodeShare) string {
				return size.Format(n.Bytes) + " -> " + size.Format(n.BytesAfter)
			}},
			{head: "PRIMARIES", cell: func(n api.NodeShare) string { return fmt.Sprint(n.Primaries, " -> ", n.PrimariesAfter) }},
		}}).write(a.Out, "")
		fmt.Fprintln(a.Out)
	}
	fmt.Fprintln(a.Out, summary)
	return nil
}

func (a *app) printMoves(moves []api.Move) {
	tableOf(a, moves, view[api.Move]{cols: []col[api.Move]{
		{head: "VOLUME", cell: func(m api.Move) string { return m.Volume }},
		{head: "MOVE", cell: func(m api.Move) string { return string(m.Kind) }},
		{head: "FROM", cell: func(m api.Move) string { return dash(m.From) }},
		{head: "TO", cell: func(m api.Move) string { return dash(m.To) }},
		{head: "SIZE", right: true, cell: func(m api.Move) string {
			if m.Size == 0 {
				return "-"
			}
			return size.Format(m.Size)
		}},
		{head: "STATE", cell: func(m api.Move) string {
			if m.State == api.MoveRunning && m.Size > 0 {
				return fmt.Sprintf("%s, %.0f%%", m.State, 100*float64(m.Copied)/float64(m.Size))
			}
			return string(m.State)
		}},
		{head: "NOTE", cell: func(m api.Move) string { return dash(m.Reason) }},
	}}).write(a.Out, "")
}
