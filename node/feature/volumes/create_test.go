package volumes

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// A tenant may not run node list.
func TestAdviceForTooFewNodes(t *testing.T) {
	t.Parallel()
	_, err := placement.Choose([]placement.StorageNode{{Node: "n1", Online: true}}, nil, 2, 0)
	share := creation{VolumeCreate: api.VolumeCreate{Replicas: 2}, noMinReplicas: true}
	if next := api.AsError(share.explainNoNodes(err)).Next; !strings.Contains(next, "fewer --replicas") {
		t.Errorf("the advice for a command without --min-replicas: %s", next)
	}
	for tenant, want := range map[string]string{"": "clusteradm node list", "k8s": "clusteradm capacity"} {
		c := creation{VolumeCreate: api.VolumeCreate{Replicas: 2}, who: api.Principal{Tenant: tenant}}
		e := api.AsError(c.explainNoNodes(err))
		if e.Reason != api.ReasonNoNodes || !strings.HasPrefix(e.Next, want) || !strings.Contains(e.Next, "--min-replicas") {
			t.Errorf("tenant %q: reason %q, next: %q", tenant, e.Reason, e.Next)
		}
	}
}
