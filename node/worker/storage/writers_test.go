package storage

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/target"
)

func TestMultipleWriters(t *testing.T) {
	t.Parallel()
	got := multipleWriters([]target.SessionInfo{
		{Initiator: "h2", Written: []string{"own", "both"}},
		{Initiator: "h1", Written: []string{"two-paths", "both"}},
		{Initiator: "h1", Written: []string{"two-paths"}},
		{Initiator: "reader"},
	})
	if len(got) != 1 || !slices.Equal(got["both"], []string{"h1", "h2"}) {
		t.Errorf("got %v", got)
	}
}
