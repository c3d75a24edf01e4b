package features

import (
	"net/url"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// The second node has no storage, so it relays the writes of its clients as root.
func TestAnImportBelongsToItsUser(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 2)
	c.Nodes[1].WriteConfig("[roles]\nvoter = false\nstorage = false\nhost = true\n")
	c.Start()
	c.Found()
	for _, n := range c.Nodes {
		owner, other := newCaller(t, n, "ann-"+n.Name, api.RoleOperator), newCaller(t, n, "bob-"+n.Name, api.RoleOperator)
		begin := func(name string) string {
			var v api.Volume
			owner.OK("POST", api.PathImports, api.ImportCreate{Volume: api.VolumeCreate{Name: name + n.Name, Size: 1 << 20}}, &v)
			return api.PathImports + "/" + v.UUID
		}
		path, data := begin("a"), make(api.RawBody, 512)
		other.Fails("denied role", "POST", path+"/data?offset=0", data)
		other.Fails("denied role", "POST", path+"/data?offset=0", make(api.RawBody, api.MaxTransfer))
		other.Fails("denied role", "POST", path+"/finish", nil)
		other.Fails("denied role", "DELETE", path, nil)
		owner.OK("POST", path+"/data?offset=0", data, nil)
		owner.OK("POST", path+"/finish", nil, nil)
		owner.OK("DELETE", begin("b"), nil, nil)
		begin("d")
		stop := api.PathTasks + "/" + url.PathEscape("import/d"+n.Name) + "/stop"
		other.Fails("denied role", "POST", stop, nil)
		owner.OK("POST", stop, nil, nil)
		cluster.NewCaller(t, n.API()).OK("DELETE", begin("c"), nil, nil)
	}
}
