package shares

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// The generation is part of every file handle, so its form must be the same in all releases.
func TestGeneration(t *testing.T) {
	for want, v := range map[string]*storage.Volume{
		"uuid.0.0": {},
		"uuid.5.0": {LastRollback: 5},
		"uuid.0.7": {Forced: &storage.Forced{Epoch: 7}},
	} {
		v.Config.UUID, v.Config.Epoch = "uuid", 9
		if got := generationOf(v); got != want {
			t.Errorf("the generation is %q, want %q", got, want)
		}
	}
}
