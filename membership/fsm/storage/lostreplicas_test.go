package storage

import "testing"

// TestReplicasLostWithTheirNodes checks that a volume should return to the number of replicas
// that it had before a node was lost, unless an operator wants fewer.
func TestReplicasLostWithTheirNodes(t *testing.T) {
	t.Parallel()
	gone := ReplicaRemove{Request: "gone", UUID: volID, Node: "n9"} // no longer a member
	again := ReplicaAdd{Request: "again", UUID: volID, Node: "n4"}
	for _, c := range []struct {
		name   string
		format uint32
		do     []any
		short  int
	}{
		{"lost", 2, []any{gone}, 1},
		{"lost, and older nodes", 1, []any{gone}, 0},
		{"lost and replaced", 2, []any{gone, again}, 0},
		{"lost after it was replaced", 2, []any{ReplicaAdd{Request: "r", UUID: volID, Node: "n4", Replaces: "n9"}, gone}, 0},
		{"lost, and a replacement is canceled", 3, []any{gone, ReplicaAdd{Request: "r", UUID: volID, Node: "n4", Replaces: "n3"},
			ReplicaRemove{Request: "cancel", UUID: volID, Node: "n4"}}, 1},
		{"lost, and one less is wanted", 2, []any{gone, ReplicaRemove{Request: "less", UUID: volID, Node: "n3"}}, 0},
	} {
		l := newLab(t)
		l.members = members{c.format}
		l.vol().Config.ISR = append(l.vol().Config.ISR, "n9")
		for _, x := range c.do {
			var err error
			switch x := x.(type) {
			case ReplicaAdd:
				err = l.do(x)
			case ReplicaRemove:
				err = l.do(x)
			}
			if err != nil {
				t.Errorf("%s: %v", c.name, err)
			}
		}
		if got := l.vol().Short; got != c.short {
			t.Errorf("%s: %d copies are to be made, want %d", c.name, got, c.short)
		}
	}
}
