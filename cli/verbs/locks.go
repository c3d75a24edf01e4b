package verbs

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/lockrun"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
)

// lockUse describes a process that holds a lock or waits for it.
type lockUse struct {
	Lock  string    `json:"lock"`
	Space string    `json:"space"`
	Node  string    `json:"node"`
	PID   int       `json:"pid,omitempty"` // 0 if the process has exited and left the lock to its owner
	What  string    `json:"command,omitempty"`
	Owner string    `json:"owner,omitempty"`
	Mode  string    `json:"mode,omitempty"`  // the held mode
	Wants string    `json:"wants,omitempty"` // the requested mode
	Since time.Time `json:"since"`
	Token uint64    `json:"token,omitempty"`
	// Behind lists the processes that block this waiter, as "NODE pid PID".
	Behind []string `json:"behind,omitempty"`
	// Deadlock describes the wait cycle that this waiter is part of, if any.
	Deadlock string `json:"deadlock,omitempty"`

	dlm.Holder `json:"-"`
}

// lockInfo is a lock with its holders and waiters.
type lockInfo struct {
	Name    string    `json:"name"`
	Space   string    `json:"space"`
	Holders []lockUse `json:"holders"`
	Waiters []lockUse `json:"waiters"`
}

// who returns the node and PID of the process.
func (u *lockUse) who() string {
	if u.PID == 0 {
		return u.Node
	}
	return u.Node + " pid " + strconv.Itoa(u.PID)
}

// modeName returns the name of a mode, or "" for dlm.None.
func modeName(m dlm.Mode) string {
	if m == dlm.None {
		return ""
	}
	return m.String()
}

// lockUses returns the holders and waiters of the named lock in the given lockspace. An empty space
// selects all lockspaces, and an empty name selects all locks.
func (a *app) lockUses(ctx context.Context, space, name string) ([]lockUse, error) {
	if a.addr != "" {
		return nil, usagef("", "--addr is not supported for locks; run the command on a cluster node")
	}
	spaces, err := a.lockSpaces(ctx, space)
	if err != nil || len(spaces) == 0 {
		return nil, err
	}
	c, err := a.lockClient(ctx)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	var out []lockUse
	for _, sp := range spaces {
		all, err := c.Holders(ctx, sp, name)
		if err != nil {
			return nil, lockrun.Explain(err)
		}
		for _, h := range all {
			out = append(out, lockUse{
				Holder: h, Lock: h.Resource, Space: sp, Node: h.Node, PID: h.PID, What: h.Note, Owner: h.Owner,
				Mode: modeName(h.Held), Wants: modeName(h.Wants), Since: h.Since, Token: h.Token,
			})
		}
	}
	findWaits(out)
	return out, nil
}

// lockSpaces returns the lockspaces to query. If the cluster state cannot be read, it returns the
// lockspace that the user named.
func (a *app) lockSpaces(ctx context.Context, space string) ([]string, error) {
	l, err := get(ctx, a, api.RouteListLockspaces)
	if err != nil && space != "" {
		return []string{space}, nil
	}
	var out []string
	for _, s := range l.Items {
		if own, ok := lockspace.OwnName(s.Name); ok && (space == "" || space == own) {
			out = append(out, own)
		}
	}
	return out, err
}

// lockInfos groups the holders and waiters by lock.
func lockInfos(all []lockUse) []lockInfo {
	var out []lockInfo
	for _, u := range all {
		if n := len(out) - 1; n < 0 || out[n].Name != u.Lock || out[n].Space != u.Space {
			out = append(out, lockInfo{Name: u.Lock, Space: u.Space, Holders: []lockUse{}, Waiters: []lockUse{}})
		}
		l := &out[len(out)-1]
		if u.Mode != "" {
			l.Holders = append(l.Holders, u)
		}
		if u.Wants != "" {
			l.Waiters = append(l.Waiters, u)
		}
	}
	return out
}

// each joins the results of f for all uses, omitting consecutive duplicates.
func each(all []lockUse, f func(*lockUse) string) string {
	var out []string
	for i := range all {
		out = append(out, f(&all[i]))
	}
	return join(slices.Compact(out))
}

func (a *app) lockView() view[lockInfo] {
	return view[lockInfo]{
		kind: "Lock",
		name: func(l lockInfo) string { return l.Name },
		cols: []col[lockInfo]{
			{head: "LOCK", cell: func(l lockInfo) string { return l.Name }},
			{head: "MODE", cell: func(l lockInfo) string { return each(l.Holders, func(u *lockUse) string { return u.Mode }) }},
			{head: "HELD BY", cell: func(l lockInfo) string { return each(l.Holders, (*lockUse).who) }},
			{head: "DURATION", right: true, cell: func(l lockInfo) string {
				return each(l.Holders, func(u *lockUse) string { return a.ago(u.Since) })
			}},
			{head: "WAITING", right: true, cell: func(l lockInfo) string { return strconv.Itoa(len(l.Waiters)) }},
			{head: "COMMAND", cell: func(l lockInfo) string {
				return each(l.Holders, func(u *lockUse) string {
					return dash(u.What)
				})
			}},
			{head: "TOKEN", wide: true, right: true, cell: func(l lockInfo) string {
				return each(l.Holders, func(u *lockUse) string { return strconv.FormatUint(u.Token, 10) })
			}},
			{head: "SPACE", wide: true, cell: func(l lockInfo) string { return l.Space }},
		},
		more: func(w io.Writer, a *app, l lockInfo) {
			if len(l.Waiters) > 0 {
				fmt.Fprintln(w, "\nwaiters, in queue order:")
				tableOf(a, l.Waiters, a.lockUseView("LockWaiter", false)).write(w, "  ")
			}
		},
	}
}

// lockUseView returns the view of lock holders or waiters, depending on kind. If locks is set, the
// view includes the name of the lock.
func (a *app) lockUseView(kind string, locks bool) view[lockUse] {
	waits := kind == "LockWaiter"
	v := view[lockUse]{kind: kind, name: func(u lockUse) string { return u.Node }}
	add := func(c col[lockUse]) { v.cols = append(v.cols, c) }
	if locks {
		v.name = func(u lockUse) string { return u.Lock }
		add(col[lockUse]{head: "LOCK", cell: func(u lockUse) string { return u.Lock }})
	}
	add(col[lockUse]{head: "NODE", cell: func(u lockUse) string { return u.Node }})
	add(col[lockUse]{head: "PID", right: true, cell: func(u lockUse) string {
		return dash(strings.TrimPrefix(strconv.Itoa(u.PID), "0"))
	}})
	if waits {
		add(col[lockUse]{head: "REQUESTED", cell: func(u lockUse) string { return u.Wants }})
	} else {
		add(col[lockUse]{head: "MODE", cell: func(u lockUse) string { return u.Mode }})
	}
	add(col[lockUse]{head: "DURATION", right: true, cell: func(u lockUse) string { return a.ago(u.Since) }})
	if waits {
		add(col[lockUse]{head: "BLOCKED BY", cell: func(u lockUse) string { return join(u.Behind) }})
	}
	add(col[lockUse]{head: "COMMAND", cell: func(u lockUse) string { return dash(u.What) }})
	if !waits {
		add(col[lockUse]{head: "TOKEN", wide: true, right: true, cell: func(u lockUse) string {
			return strconv.FormatUint(u.Token, 10)
		}})
	}
	add(col[lockUse]{head: "OWNER", wide: true, cell: func(u lockUse) string { return dash(u.Owner) }})
	add(col[lockUse]{head: "SPACE", wide: true, cell: func(u lockUse) string { return u.Space }})
	return v
}

// lockReads returns the verbs that show locks.
func (a *app) lockReads() []*cobra.Command {
	var space string
	list := a.verb("list", "List the locks that applications hold or wait for", func(ctx context.Context, _ []string) error {
		all, err := a.lockUses(ctx, space, "")
		if err != nil {
			return err
		}
		return printList(a, api.List[lockInfo]{Items: lockInfos(all)}, a.lockView())
	})
	show := a.verb("show NAME", "Show the holders and waiters of a lock", func(ctx context.Context, args []string) error {
		all, err := a.lockUses(ctx, cmp.Or(space, lockSpace), args[0])
		if err != nil {
			return err
		}
		if len(all) == 0 {
			return api.Errorf(api.CodeNotFound, "clusteradm lock list", "no process holds or waits for lock %s", args[0])
		}
		return printOne(a, lockInfos(all)[0], a.lockView())
	})
	who := a.verb("who NAME", "Show the holders of a lock", func(ctx context.Context, args []string) error {
		all, err := a.lockUses(ctx, cmp.Or(space, lockSpace), args[0])
		if err != nil {
			return err
		}
		all = slices.DeleteFunc(all, func(u lockUse) bool { return u.Mode == "" })
		if len(all) == 0 && a.format != "json" && a.format != "yaml" {
			fmt.Fprintf(a.Err, "lock %s is not held\n", clean(args[0]))
			return nil
		}
		return printList(a, api.List[lockUse]{Items: all}, a.lockUseView("LockHolder", false))
	})
	who.Example = "  clusteradm lock who nightly -o name"
	waiters := a.verb("waiters", "List the processes that are waiting for locks", func(ctx context.Context, _ []string) error {
		all, err := a.lockUses(ctx, space, "")
		if err != nil {
			return err
		}
		all = slices.DeleteFunc(all, func(u lockUse) bool { return u.Wants == "" })
		if err := printList(a, api.List[lockUse]{Items: all}, a.lockUseView("LockWaiter", true)); err != nil {
			return err
		}
		a.warnDeadlocks(all)
		return nil
	})
	waiters.Long = `List the processes that are waiting for locks, and the processes that block
them. The command also reports deadlocks. A deadlock is not resolved
automatically, so you must stop one of its processes.`

	out := []*cobra.Command{list, show, who, waiters, a.lockTopCmd(&space)}
	for _, c := range out {
		usage := "show only the locks in this lockspace"
		if c == show || c == who {
			usage = "lockspace of the lock (default: " + lockSpace + ")"
		}
		c.Flags().StringVar(&space, "space", "", usage)
	}
	return out
}

func (a *app) warnDeadlocks(all []lockUse) {
	var said []string
	for _, u := range all {
		if u.Deadlock != "" && !slices.Contains(said, u.Deadlock) {
			said = append(said, u.Deadlock)
			a.warn("deadlock detected; stop one of these processes to resolve it: " + u.Deadlock)
		}
	}
}
