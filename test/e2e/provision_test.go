package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// provisioner makes requests as one caller, and checks their results.
type provisioner struct {
	t *testing.T
	a *api.Client
}

// do repeats a request while a busy machine keeps it from reaching a leader.
func (p provisioner) do(method, path string, in, out any) error {
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		err := p.a.Do(p.t.Context(), method, path, in, out)
		if err == nil || !notDelivered(err) || time.Now().After(end) {
			return err
		}
	}
}

// notDelivered reports whether a request failed before any leader could decide it.
func notDelivered(err error) bool {
	code := api.AsError(err).Code
	return code == api.CodeUnreachable || code == api.CodeNoQuorum
}

func (p provisioner) ok(method, path string, in, out any) {
	p.t.Helper()
	if err := p.do(method, path, in, out); err != nil {
		p.t.Fatalf("%s %s %+v: %v", method, path, in, err)
	}
}

func (p provisioner) create(q api.VolumeCreate) (v api.Volume) {
	p.t.Helper()
	p.ok("POST", api.PathVolumes, q, &v)
	return v
}

// fails expects an error with the code and the reason in want, for example "refused no_nodes".
func (p provisioner) fails(want, method, path string, in any) api.Error {
	p.t.Helper()
	var got api.Error
	if err := p.do(method, path, in, nil); err != nil {
		got = *api.AsError(err)
	}
	if strings.TrimSpace(fmt.Sprint(got.Code, " ", got.Reason)) != want {
		p.t.Errorf("%s %s %+v: got %+v, want %s", method, path, in, cluster.JSON(got), want)
	}
	return got
}

// listed returns the names that a query for volumes finds, and the list.
func (p provisioner) listed(query string) (string, api.List[api.Volume]) {
	p.t.Helper()
	var l api.List[api.Volume]
	p.ok("GET", api.PathVolumes+"?"+query, nil, &l)
	var names []string
	for _, v := range l.Items {
		names = append(names, v.Name)
	}
	return strings.Join(names, " "), l
}

// TestCreateWithNodeDown creates volumes while one of three nodes is down. The third replica is
// filled when that node returns, and can then serve the data alone.
func TestCreateWithNodeDown(t *testing.T) {
	t.Parallel()
	const block = 64 << 10
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	ctx, lead := t.Context(), c.Leader()
	down := c.Nodes[slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return n != lead })]
	iqn, p := lead.OpenTarget(ctx, "disks"), provisioner{t, lead.API()}
	before := api.VolumeCreate{Name: "before", Size: 1 << 20, Replicas: 3, IfNotExists: true}
	first := p.create(before)

	// The leader does not know yet that the node is down, so it still places replicas there. One
	// volume even has its primary there.
	targets := map[string]string{"v1": iqn, "early": lead.OpenTarget(ctx, "a"), "early-primary": lead.OpenTarget(ctx, "b")}
	down.Kill()
	var wg sync.WaitGroup
	for name, primary := range map[string]string{"early": lead.Name, "early-primary": down.Name} {
		wg.Go(func() {
			q := api.LUNCreate{Target: targets[name], LUN: 1, Volume: name, Size: 8 << 20, Replicas: 3, MinReplicas: 2,
				Node: primary}
			if _, err := api.Post[api.LUN](ctx, p.a, api.PathLUNs, q); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	wg.Wait()
	c.Wait("the leader misses a node", time.Minute, func() (bool, string) {
		got, err := api.Get[api.Capacity](ctx, p.a, api.PathCapacity+"?replicas=3")
		return err == nil && got.Nodes == 2 && got.Free == 0 && got.Largest == 0, fmt.Sprint(got, err)
	})

	if again := p.create(before); again.UUID != first.UUID {
		t.Errorf("the repeated creation returns %s, want %s", again.UUID, first.UUID)
	}
	refusal := p.fails("refused no_nodes", "POST", api.PathVolumes, api.VolumeCreate{Name: "v1", Size: 1 << 20, Replicas: 3})
	if !strings.Contains(refusal.Next, "--min-replicas") {
		t.Errorf("the advice is %q", refusal.Next)
	}
	create := "clusteradm lun create v1 --target disks --lun 1 --size 8M --replicas 3 --min-replicas 2 --integrity --if-not-exists"
	for range 2 {
		if out, err := lead.Command(ctx, create); err != nil || !strings.Contains(out, "2 of its 3 replicas are in sync") {
			t.Fatalf("%v: %s", err, out)
		}
	}
	want := make([]byte, 16<<20)
	for name, target := range targets {
		var v api.Volume
		p.ok("POST", api.PathVolumes+"/"+name+"/resize", api.VolumeResize{Size: 16 << 20}, &v)
		if v.Health != api.HealthDegraded || len(v.ISR) != 2 || v.Members[2].Node != down.Name {
			t.Fatal(cluster.JSON(v))
		}
		writer := primaryPath(t, c, name, target)
		for _, at := range []int{0, 5 << 20, 15 << 20} {
			copy(want[at:], bytes.Repeat(fmt.Appendf(nil, "%16d", at), block/16))
			if res := writer.exec(scsi.Write(uint64(at/512), block/512, true), want[at:at+block], nil); res.Err() != nil {
				t.Fatal(res.Err())
			}
		}
	}
	p.create(api.VolumeCreate{Name: "brief", Size: 1 << 20, Replicas: 3, MinReplicas: 2})
	p.ok("DELETE", api.PathVolumes+"/brief?now=1", nil, nil)

	down.Start()
	for name := range targets {
		v := waitVolume(ctx, t, c, p.a, name, "three replicas are in sync", func(v *api.Volume) bool {
			return v.Health == api.HealthOK && len(v.ISR) == 3
		})
		got, err := os.ReadFile(filepath.Join(down.Dir, "data", "volumes", v.UUID+".img"))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("the third replica of %s differs from what was written: %v", name, err)
		}
	}
	p.ok("POST", api.PathVolumes+"/v1/handover", api.VolumeHandover{To: down.Name}, nil)
	got := make([]byte, block)
	if res := primaryPath(t, c, "v1", iqn).exec(scsi.Read(15<<20/512, block/512), nil, got); res.Err() != nil ||
		!bytes.Equal(got, want[15<<20:][:block]) {
		t.Errorf("the third replica serves other data: %v", res.Err())
	}
}

// TestProvisioningAPI covers repeated requests, names, labels and lists.
func TestProvisioningAPI(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	ctx, n := t.Context(), c.Leader()
	iqn, p := n.OpenTarget(ctx, "disks"), provisioner{t, n.API()}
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
			results[i], _ = api.Post[api.Volume](ctx, p.a, api.PathVolumes, q)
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
	p.ok("DELETE", api.PathVolumes+"/"+winners[0].UUID+"?now=0", nil, nil)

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
		p.fails("conflict mismatch", "POST", api.PathVolumes, q)
		q.RequestID, q.IfNotExists = "", true
		p.fails("conflict mismatch", "POST", api.PathVolumes, q)
	}
	// Replicas move, so a repetition may name a node that has none.
	for _, q := range []api.VolumeCreate{{RequestID: "r"}, {IfNotExists: true}} {
		q.Name, q.Size, q.Node = "a", 1<<20, "n2"
		if again := p.create(q); again.UUID != a.UUID {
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
		p.fails(want, "POST", api.PathVolumes, q)
	}
	p.fails("refused mismatch", "POST", api.PathVolumes+"/a/resize", api.VolumeResize{Size: 512})
	for name, want := range map[string]string{"A": "exists", a.UUID: "usage", strings.ToUpper(a.UUID): "usage"} {
		p.fails(want, "POST", api.PathVolumes, api.VolumeCreate{Name: name, Size: 1 << 20, IfNotExists: true})
		p.fails(want, "POST", api.PathLUNs, api.LUNCreate{Target: iqn, Volume: name, Size: 1 << 20})
		p.fails(want, "POST", api.PathDeleted+"/"+winners[0].UUID+"/undelete", api.VolumeUndelete{As: name})
	}
	p.ok("POST", api.PathDeleted+"/"+winners[0].UUID+"/undelete", api.VolumeUndelete{As: "c"}, nil)

	for _, q := range []api.LUNCreate{
		{Target: iqn, Volume: "b", Size: 1 << 20, LUN: 1, RequestID: "lun"},
		{Target: iqn, Volume: "b", Size: 1 << 20, LUN: 1, IfNotExists: true},
		{Target: iqn, Volume: "b", Size: 1 << 20, LUN: 1, RequestID: "lun", Node: "n2"},
		{Target: iqn, Volume: "b", Size: 1 << 20, LUN: 1, IfNotExists: true, Node: "n2"},
		{Target: iqn, Volume: "c", LUN: -1, RequestID: "map"},
		{Target: iqn, Volume: "c", LUN: -1, IfNotExists: true},
		{Target: iqn, Volume: "c", LUN: 2, IfNotExists: true},
	} {
		p.ok("POST", api.PathLUNs, q, nil)
		p.ok("POST", api.PathLUNs, q, nil)
		q.ReadOnly = true
		p.fails("conflict mismatch", "POST", api.PathLUNs, q)
	}
	if _, l := p.listed(""); len(l.Items[1].LUNs) != 1 || len(l.Items[2].LUNs) != 1 {
		t.Errorf("a repetition created another LUN: %s", cluster.JSON(l))
	}
	p.fails("refused attached", "DELETE", api.PathVolumes+"/b", nil)

	for _, step := range [][2]string{
		{"volume create d --size 1M --label app=db --label tier=gold", "app=db,tier=gold"},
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
		names, l := p.listed(query)
		if got := fmt.Sprintf("%s, total %d, next %s", names, l.Total, l.Next); got != want {
			t.Errorf("?%s: got %q, want %q", query, got, want)
		}
	}
	for _, query := range []string{"selector=", "selector=a&selector=b", "selector=a;b", "tenant=", "limit=0", "limit=x"} {
		p.fails("usage", "GET", api.PathVolumes+"?"+query, nil)
	}

	var capacity api.Capacity
	if p.ok("GET", api.PathCapacity, nil, &capacity); capacity.Free <= 0 || capacity.Largest <= 0 || capacity.QuotaLeft != nil {
		t.Errorf("%+v", capacity)
	}
	if capacity.Largest < 1<<53 { // the filesystem sets the limit
		p.fails("refused too_large", "POST", api.PathVolumes, api.VolumeCreate{Name: "e", Size: capacity.Largest + 8192})
	}
}
