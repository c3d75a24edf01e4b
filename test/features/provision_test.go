package features

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestProvisioningAPI covers repeated requests, names, labels and lists.
func TestProvisioningAPI(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	ctx, n := t.Context(), c.Leader()
	iqn, p := n.OpenTarget(ctx, "disks"), cluster.NewCaller(t, n.API())
	base := api.VolumeCreate{Name: "a", Size: 1 << 20, Replicas: 1, RequestID: "r", Labels: &api.Labels{"app": "db"}}

	// Concurrent repetitions return one volume when it is ready, and one spelling of a name wins.
	var wg sync.WaitGroup
	var results [8]api.Volume
	for i := range results {
		wg.Go(func() {
			q := base
			if i >= 4 {
				q = api.VolumeCreate{Name: []string{"zz", "zZ", "Zz", "ZZ"}[i-4], Size: 1 << 20}
			}
			results[i], _ = api.Post[api.Volume](ctx, p.Client, api.PathVolumes, q)
		})
	}
	wg.Wait()
	a := results[0]
	if slices.ContainsFunc(results[:4], func(v api.Volume) bool { return v.State != "ready" || v.UUID != a.UUID }) {
		t.Fatal(cluster.JSON(results))
	}
	winners := slices.DeleteFunc(results[4:], func(v api.Volume) bool { return v.UUID == "" })
	if len(winners) != 1 {
		t.Fatal(cluster.JSON(winners))
	}
	p.OK("DELETE", api.PathVolumes+"/"+winners[0].UUID+"?now=0", nil, nil)

	for _, change := range []func(q *api.VolumeCreate){
		func(q *api.VolumeCreate) { q.Size *= 2 },
		func(q *api.VolumeCreate) { q.BlockSize = 4096 },
		func(q *api.VolumeCreate) { q.Replicas = 2 },
		func(q *api.VolumeCreate) { q.Integrity = true },
		func(q *api.VolumeCreate) { q.Store = "mem:" },
		func(q *api.VolumeCreate) { q.Labels = &api.Labels{"app": "web"} },
		func(q *api.VolumeCreate) { q.Labels = &api.Labels{"other": ""} },
	} {
		q := base
		change(&q)
		p.Fails("conflict mismatch", "POST", api.PathVolumes, q)
		q.RequestID, q.IfNotExists = "", true
		p.Fails("conflict mismatch", "POST", api.PathVolumes, q)
	}
	// Replicas move, so a repetition may name a node that has none.
	for _, q := range []api.VolumeCreate{{RequestID: "r"}, {IfNotExists: true}} {
		q.Name, q.Size, q.Node = "a", 1<<20, "n2"
		if again := p.CreateVolume(q); again.UUID != a.UUID {
			t.Errorf("%+v returns %s, want %s", q, again.UUID, a.UUID)
		}
	}
	for want, q := range map[string]api.VolumeCreate{
		"conflict mismatch": {Name: "b", Size: 1 << 20, RequestID: "r"},
		"exists":            {Name: "a", Size: 1 << 20},
		"usage too_large":   {Name: "b", Size: 1 << 54},
		"refused no_nodes":  {Name: "b", Size: 1 << 20, Replicas: 2, MinReplicas: 1},
		"usage":             {Name: "b", Size: 1 << 20, MinReplicas: 2},
		"not_found":         {Name: "t.b", Size: 1 << 20, Tenant: "t"},
	} {
		p.Fails(want, "POST", api.PathVolumes, q)
	}
	p.Fails("refused mismatch", "POST", api.PathVolumes+"/a/resize", api.VolumeResize{Size: 512})
	for name, want := range map[string]string{"A": "exists", a.UUID: "usage", strings.ToUpper(a.UUID): "usage"} {
		p.Fails(want, "POST", api.PathVolumes, api.VolumeCreate{Name: name, Size: 1 << 20, IfNotExists: true})
		p.Fails(want, "POST", api.PathLUNs, api.LUNCreate{Target: iqn, Volume: name, Size: 1 << 20})
		p.Fails(want, "POST", api.PathDeleted+"/"+winners[0].UUID+"/undelete", api.VolumeUndelete{As: name})
	}
	p.OK("POST", api.PathDeleted+"/"+winners[0].UUID+"/undelete", api.VolumeUndelete{As: "c"}, nil)

	for _, q := range []api.LUNCreate{
		{Target: iqn, Volume: "b", Size: 1 << 20, LUN: 1, RequestID: "lun"},
		{Target: iqn, Volume: "b", Size: 1 << 20, LUN: 1, IfNotExists: true},
		{Target: iqn, Volume: "b", Size: 1 << 20, LUN: 1, RequestID: "lun", Node: "n2"},
		{Target: iqn, Volume: "b", Size: 1 << 20, LUN: 1, IfNotExists: true, Node: "n2"},
		{Target: iqn, Volume: "c", LUN: -1, RequestID: "map"},
		{Target: iqn, Volume: "c", LUN: -1, IfNotExists: true},
		{Target: iqn, Volume: "c", LUN: 2, IfNotExists: true},
	} {
		p.OK("POST", api.PathLUNs, q, nil)
		p.OK("POST", api.PathLUNs, q, nil)
		q.ReadOnly = true
		p.Fails("conflict mismatch", "POST", api.PathLUNs, q)
	}
	if _, l := p.ListVolumes(""); len(l.Items[1].LUNs) != 1 || len(l.Items[2].LUNs) != 1 {
		t.Errorf("a repetition created another LUN: %s", cluster.JSON(l))
	}
	p.Fails("refused attached", "DELETE", api.PathVolumes+"/b", nil)

	for _, step := range [][2]string{
		{"volume create d --size 1M --label app=db --label tier=gold -o wide", "app=db,tier=gold"},
		{"volume label d zone=1 app=web --remove tier", " app=web,zone=1\n"},
		{"volume list -l app -l !zone -o name", "a\n"},
		{"volume list", " app=web,zone=1 "},
		{"capacity", "provisioned:  4 MiB\n"},
	} {
		if out, err := n.Command(ctx, "clusteradm "+step[0]); err != nil || !strings.Contains(out, step[1]) {
			t.Errorf("%s: %v, want %q in:\n%s", step[0], err, step[1], out)
		}
	}
	for query, want := range map[string]string{
		"":                               "a b c d, total 0, next ",
		"selector=app%3Dweb":             "d, total 0, next ",
		"limit=2":                        "a b, total 4, next b",
		"limit=2&after=b":                "c d, total 4, next ",
		"limit=1&after=aa&selector=!app": "b, total 2, next b",
	} {
		names, l := p.ListVolumes(query)
		if got := fmt.Sprintf("%s, total %d, next %s", names, l.Total, l.Next); got != want {
			t.Errorf("?%s: got %q, want %q", query, got, want)
		}
	}
	for _, query := range []string{"selector=", "selector=a&selector=b", "selector=a;b", "tenant=", "limit=0", "limit=x"} {
		p.Fails("usage", "GET", api.PathVolumes+"?"+query, nil)
	}

	var capacity api.Capacity
	if p.OK("GET", api.PathCapacity, nil, &capacity); capacity.Free <= 0 || capacity.Largest <= 0 || capacity.QuotaLeft != nil {
		t.Errorf("%+v", capacity)
	}
	if capacity.Largest < 1<<53 { // the filesystem sets the limit
		p.Fails("refused too_large", "POST", api.PathVolumes, api.VolumeCreate{Name: "e", Size: capacity.Largest + 8192})
	}
}
