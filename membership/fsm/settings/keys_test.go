package settings

import (
	"bytes"
	"slices"
	"testing"
)

func TestKeysWithPrefixFollowsEveryChange(t *testing.T) {
	m := New(nil)
	check := func(m *Machine, want ...string) {
		t.Helper()
		if got := m.KeysWithPrefix("cluster."); !slices.Equal(got, want) {
			t.Errorf("the keys are %q, want %q", got, want)
		}
	}
	for i, c := range []any{&Set{Key: "cluster.b", Value: "1"}, &Set{Key: "cluster", Value: "1"}, &Set{Key: "d", Value: "1"},
		&Set{Key: "cluster.c", Value: "1"}, &Delete{Key: "cluster.c", Version: 4}, &Migrate{},
		&Batch{Changes: []Set{{Key: "cluster.b", Version: 1}, {Key: "cluster.a", Value: "1"}}}} {
		if _, err := m.Apply(uint64(i+1), c); err != nil {
			t.Fatal(err)
		}
	}
	m.Overwrite("cluster.z", "1")
	check(m, "cluster.a", MigrationKey, "cluster.z")
	m.Forget("cluster.a")

	var snapshot bytes.Buffer
	if err := m.Snapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	restored := New(nil)
	commit, err := restored.Restore(m.Version(), &snapshot)
	if err != nil {
		t.Fatal(err)
	}
	commit()
	check(m, MigrationKey, "cluster.z")
	check(restored, MigrationKey, "cluster.z")
}
