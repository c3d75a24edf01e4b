package status

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestCreationNamesTheNodeThatItAwaits(t *testing.T) {
	t.Parallel()
	for created, want := range map[string]string{"": "n2", "n2": "n1", "n1 n2": "n3", "n1 n2 n3": "n2"} {
		v := &storage.Volume{State: storage.Creating, Copies: strings.Fields(created),
			Config: replica.Config{Primary: "n2", ISR: []string{"n1", "n2", "n3"}}}
		if got := AwaitedCreator(v); got != want {
			t.Errorf("with replicas on %q: got %s, want %s", created, got, want)
		}
	}
}
