package volumes

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestSyncWarningMentionsOnlineOnlyIfANodeIsNot(t *testing.T) {
	t.Parallel()
	v := &api.Volume{ISR: []string{"n1"}, Replicas: []string{"n1", "n2"}}
	for state, want := range map[api.NodeState]string{
		api.NodeOnline: "are being synchronized", api.NodeFenced: "when their nodes are online",
	} {
		nodes := []api.Node{{Name: "n1", State: api.NodeOnline}, {Name: "n2", State: state}, {Name: "n3", State: api.NodeLost}}
		if got := syncWarning(v, nodes); !strings.HasSuffix(got, want) {
			t.Errorf("n2 is %s: %s", state, got)
		}
	}
}
