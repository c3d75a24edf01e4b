package features

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

func TestAReplacementGetsOnlyTheRolesOfItsPredecessor(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 2, cluster.Profile("fast"))
	n1, n2 := c.Nodes[0], c.Nodes[1]
	n2.WriteConfig("[roles]\nvoter = false\nstorage = false\nhost = true\n")
	c.Start()
	c.Found()
	n2.PowerCut()
	typeCommand(t, c, n1, "fence_manual n2 --yes-i-reset-it n2")
	awaitFenced(t, c, n2)
	admin := cluster.NewCaller(t, n1.API())
	for _, when := range []string{"first", "repeated"} {
		var r api.NodeReplaced
		admin.OK("POST", api.PathNodes+"/n2/replace", api.NodeReplace{}, &r)
		if r.Token == nil || r.Token.Roles != "host" {
			t.Errorf("the %s request has returned %s", when, cluster.JSON(r))
		}
		c.Settle()
	}

	// A witness has the voter role too, but not the key of the certificate authority.
	var witness api.Token
	admin.OK("POST", api.PathTokens, api.TokenCreate{Roles: "witness"}, &witness)
	voter := c.Add("n3")
	voter.WriteConfig("[roles]\nvoter = true\nstorage = false\nhost = false\n")
	voter.Start()
	if out := refusal(t, voter, "join "+witness.Secret+"@"+n1.IP); !strings.Contains(out, "only the witness role") {
		t.Errorf("a voter with the token of a witness: %s", out)
	}
	if out := runOnce(t, n1, "token create --roles voter,witness"); !strings.Contains(out, "admits only witnesses") {
		t.Errorf("a token that names both roles: %s", out)
	}
}
