package verbs

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func healthyStatus(nodes, volumes int, name string) api.Status {
	st := api.Status{Cluster: "production", Health: api.HealthOK, Epoch: 1234,
		Quorum: api.Quorum{Quorate: true, Needed: 2, Leader: "storage-node-1", Arbiter: &api.Arbiter{Address: "192.0.2.100:7423", State: "ok"}}}
	for i := range nodes {
		st.Nodes = append(st.Nodes, api.Node{Name: fmt.Sprint("storage-node-", i), State: api.NodeOnline, Vote: "voter",
			Roles: []string{"voter", "storage", "host"}, Control: "up", Initiator: "iqn.x",
			Workers: map[string]api.Worker{"locks": {State: "serving"}, "services": {State: "serving"}, "storage": {State: "serving"}}})
	}
	for i := range volumes {
		v := api.Volume{Name: fmt.Sprint(name, i), Health: api.HealthOK, Size: 1 << 40, Primary: "storage-node-1",
			Replicas: []string{"storage-node-1", "storage-node-2", "storage-node-3"}}
		target := "iqn.2026-11.io.blockhouse:production." + name
		st.Volumes, st.LUNs = append(st.Volumes, v), append(st.LUNs,
			api.LUN{Target: target, LUN: i, Volume: v.Name, State: api.HealthOK, URLs: []string{"iscsi://192.0.2.1:3260/" + target + "/1"}})
	}
	return st
}

func TestHealthyStatusFitsOnOneScreen(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3, 8, 32} {
		for _, volumes := range []int{0, 1, 2, 3, 6, 20, 1000} {
			for _, name := range []string{"db", strings.Repeat("long", 15)} {
				var out strings.Builder
				a := newApp("clusteradm", IO{Out: &out})
				a.statusText(&out, healthyStatus(nodes, volumes, name), "https://192.0.2.1:7426")
				lines := strings.Split(strings.TrimSuffix(out.String(), "\n"), "\n")
				for _, line := range lines {
					if len(line) > 100 || len(lines) > 24 {
						t.Fatalf("%d lines, of which one has %d columns:\n%s", len(lines), len(line), &out)
					}
				}
				if nodes <= 3 && !strings.Contains(out.String(), "\n  storage-node-0  online ") {
					t.Errorf("the table of the nodes is missing:\n%s", &out)
				}
			}
		}
	}
}

// Scripts take the command from the line that begins with "upgrade:".
func TestAdviceToUpgradeStaysOnItsLine(t *testing.T) {
	t.Parallel()
	st := healthyStatus(3, 1, "db")
	st.Format.InForce, st.Format.Possible = 3, 4
	var out strings.Builder
	newApp("clusteradm", IO{Out: &out}).statusText(&out, st, "")
	if !regexp.MustCompile(`(?m)^ *upgrade: .*clusteradm upgrade run$`).MatchString(out.String()) {
		t.Errorf("the command is not on the line of the upgrade:\n%s", &out)
	}
}

func TestSummaryOfStatusCountsEveryState(t *testing.T) {
	t.Parallel()
	st := healthyStatus(3, 500, "db")
	st.Volumes[400].Health = api.HealthDegraded // its problem is acknowledged
	f := newFake(t, map[string]any{"GET /v1/status": st})
	const want = "\n\n  500 volumes (1 degraded, 499 ok): clusteradm volume list\n  500 LUNs (ok): clusteradm lun list\n"
	if got := f.run(t, "", "status").out; !strings.Contains(got, want) {
		t.Errorf("the summary is wrong:\n%s", got)
	}
	if got := f.run(t, "", "status", "-o", "wide").out; strings.Count(got, "iscsi://") != 500 {
		t.Error("-o wide omits LUNs or their URLs")
	}
}
