package storage

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithMinInSync is the first cluster format in which a volume can require a minimum number of
// in-sync replicas (SAFETY §1.56).
const FormatWithMinInSync = 4

// maxMinInSync is the highest minimum, because a volume keeps at most three replicas.
const maxMinInSync = 3

// CheckMinInSync returns an error if no volume can require n in-sync replicas.
func CheckMinInSync(n int) error {
	if n < 0 || n > maxMinInSync {
		return fmt.Errorf("invalid minimum of in-sync replicas %d: must be between 1 and %d", n, maxMinInSync)
	}
	return nil
}

// StoredMinInSync returns the value of Config.MinInSync for a minimum of n. Every volume needs one
// replica, so that minimum is not stored.
func StoredMinInSync(n int) int {
	if n == 1 {
		return 0
	}
	return n
}

// checkMinInSync returns an error if raising the minimum of v to n would stop its writes.
func (v *Volume) checkMinInSync(n int) error {
	const op = "set the minimum of in-sync replicas of volume"
	switch kept := len(v.Config.Members()) - len(v.Replacing); {
	case n <= v.Config.MinInSync:
	case n > kept:
		return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why:  fmt.Sprintf("a minimum of %d needs %d replicas, but the volume has %d", n, n, kept),
			Next: "run " + advice.Run("volume status %s", v.Name)}
	case n > len(v.Config.ISR):
		return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why:  fmt.Sprintf("writes would stop at once, because the in-sync replicas number %d", len(v.Config.ISR)),
			Next: "run " + advice.Run("volume wait %s", v.Name)}
	}
	return nil
}

// setMinInSync changes the minimum in a new epoch, so that no replica can shrink the in-sync set
// without knowing it.
func (v *Volume) setMinInSync(index uint64, n int) {
	if n != v.Config.MinInSync {
		next := v.Config.Clone()
		next.MinInSync = n
		v.changeTo(index, fmt.Sprintf("minimum@%d", index), next)
	}
}

// NeedsForMinimum reports whether the volume would have fewer in-sync replicas than its minimum without
// the in-sync replica on node.
func (v *Volume) NeedsForMinimum(node string) bool {
	return v.Config.InSync(node) && len(v.Config.ISR) <= v.Config.MinInSync
}

// LowerMinimumCommand returns the command that lets a volume accept writes with n in-sync replicas.
func LowerMinimumCommand(volume string, n int) string {
	return advice.Run("volume min-in-sync %s --replicas %d", volume, max(n, 1))
}

// RefuseBelowMinimum returns an error if the removal of the replica on node would make writes wait.
func (v *Volume) RefuseBelowMinimum(node string) error {
	if !v.NeedsForMinimum(node) {
		return nil
	}
	return &fsm.Error{Kind: fsm.KindRefused, Op: "remove a replica of volume", Object: v.Name,
		Why: fmt.Sprintf("writes would wait without the replica on %s, because the volume requires %d in-sync replicas; "+
			"replace the replica, or lower the minimum first", node, v.Config.MinInSync),
		Next: "run " + LowerMinimumCommand(v.Name, len(v.Config.ISR)-1)}
}
