package verbs

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/cli/lockrun"
	"github.com/blockhouse-san/blockhouse/dlm"
)

// findWaits records for each waiter which uses block it, and whether it is part of a deadlock. The
// uses of each lock must be adjacent in all: first the holders, then the waiters in queue order.
func findWaits(all []lockUse) {
	behind := make([][]int, len(all)) // the uses that block each waiter
	for i := range all {
		u := &all[i]
		if u.Holder.Wants == dlm.None {
			continue
		}
		for j := range all {
			o := &all[j]
			queued := j < i && o.Held == dlm.None && !o.Holder.Wants.Compatible(u.Holder.Wants)
			if i != j && o.Lock == u.Lock && o.Space == u.Space && (queued || !o.Held.Compatible(u.Holder.Wants)) {
				behind[i] = append(behind[i], j)
				u.Behind = append(u.Behind, o.who())
			}
		}
	}

	// A process releases its locks only after all of its own waits, and those of the commands that
	// it runs, have finished.
	next := func(i int) (waits []int) {
		for _, j := range behind[i] {
			for k := range all {
				if all[k].Holder.Wants != dlm.None && heldWhileWaiting(all, &all[j], &all[k]) {
					waits = append(waits, k)
				}
			}
		}
		return waits
	}
	for i := range all {
		if all[i].Deadlock != "" || all[i].Holder.Wants == dlm.None {
			continue
		}
		circle := shortestCycle(i, next)
		var said []string
		for _, k := range circle {
			said = append(said, fmt.Sprintf("%s waits for %s", all[k].who(), all[k].Lock))
		}
		for _, k := range circle {
			all[k].Deadlock = strings.Join(said, ", ")
		}
	}
}

// heldWhileWaiting reports whether the use has lasts as long as the use waits is blocked. That is
// the case if both belong to the same process, or if the process of has is running the waiting
// process.
func heldWhileWaiting(all []lockUse, has, waits *lockUse) bool {
	if has.Node != waits.Node {
		return false
	}
	if has.Client == waits.Client {
		return true
	}
	for pid, turns := lockrun.Within(waits.What), 0; pid != 0 && turns < len(all); turns++ {
		if pid == has.PID {
			return true
		}
		i := slices.IndexFunc(all, func(u lockUse) bool { return u.Node == has.Node && u.PID == pid })
		if i < 0 {
			return false
		}
		pid = lockrun.Within(all[i].What)
	}
	return false
}

// shortestCycle returns the shortest cycle from i back to i, or nil if there is none.
func shortestCycle(i int, next func(int) []int) []int {
	from := map[int]int{}
	for look := []int{i}; len(look) > 0; look = look[1:] {
		for _, k := range next(look[0]) {
			if k == i {
				way := []int{}
				for at := look[0]; at != i; at = from[at] {
					way = append(way, at)
				}
				way = append(way, i)
				slices.Reverse(way)
				return way
			}
			if _, seen := from[k]; !seen {
				from[k] = look[0]
				look = append(look, k)
			}
		}
	}
	return nil
}
