package keyring

import (
	"cmp"

	"github.com/blockhouse-san/blockhouse/api"
)

// Tasks returns the latest key rotation, or nothing if the keys were never rotated.
func (kr *Ring) Tasks() []api.Task {
	c, _ := kr.Change()
	if c.Number == 0 {
		return nil
	}
	t := api.Task{ID: "key-rotation", Kind: api.TaskKeyRotation, State: api.TaskDone, Object: "cluster",
		What: "rotate the cluster's keys", Began: c.Began}
	if c.Open() {
		// The command is not rotate-keys, which would start another rotation once this one has ended.
		t.State, t.Command = api.TaskRunning, "clusteradm status"
		for _, w := range kr.awaited(c) {
			if w.Away {
				t.State, t.Why = api.TaskWaiting, "node "+w.Node+" does not have the new keys: "+cmp.Or(w.Why, "it is not online")
				break
			}
		}
	}
	return []api.Task{t}
}
