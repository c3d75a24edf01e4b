package monitoring

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/feature/capacity"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// brokenService is an init script that cannot start while the file %[1]s/broken exists.
const brokenService = `#!/bin/sh
case $1 in
start) test ! -e %[1]s/broken && touch %[1]s/running ;;
stop) rm -f %[1]s/running ;;
status) test -e %[1]s/running || exit 3 ;;
esac
`

// TestEveryRuleFiresAndClears runs the shipped files in a real Prometheus. Every rule must fire for
// a real fault and clear after the repair, and every query of the dashboard must have a result.
func TestEveryRuleFiresAndClears(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "prometheus", "promtool")
	promtool(t, "check", "rules", "--lint-fatal", shipped+"alerts.yml")

	const diskSize = 64 << 20
	c := cluster.New(t, 3)
	disk := func(n *cluster.Node) string { return filepath.Join(n.Dir, "data", "volumes") }
	for _, n := range c.Nodes {
		// The disks are small and private, so the warning can be enabled.
		testproc.SmallFS(t, filepath.Join(n.Dir, "data"), "256m")
		testproc.SmallFS(t, disk(n), fmt.Sprint(diskSize))
		n.Env = []string{capacity.NoWarningEnv + "="}
	}
	c.Up()
	p := startPrometheus(t, c)
	p.waitForData(`count(up == 1) == 3 and max(blockhouse_cluster_health{health="ok"}) == 1`)
	p.clears("", "")

	t.Log("faults that leave all nodes running")
	for node, size := range map[string]string{"n1": "100M", "n2": "1M", "n3": "1M"} {
		run(t, c, "volume create on-%s --size %s --node %s --if-not-exists", node, size, node)
	}
	dir := t.TempDir()
	run(t, c, "user create ann %s/ann --role viewer", dir)
	expireSoon(t, c, "ann")
	write(t, dir+"/broken", "")
	write(t, dir+"/script", fmt.Sprintf(brokenService, dir))
	if _, err := api.Post[api.Service](t.Context(), c.Leader().API(), api.PathServices, api.ServiceAdd{Name: "app",
		Settings:  api.ServiceEdit{Policy: api.ServicePolicy{NoProbe: new(true)}},
		Resources: []api.ServiceResource{{Type: "script", Name: "app", Params: map[string]string{"path": dir + "/script"}}},
	}); err != nil {
		t.Fatal(err)
	}
	filling, full := c.Nodes[0], c.Nodes[1]
	write(t, disk(filling)+"/junk", string(make([]byte, diskSize*85/100)))
	if err := testproc.Fill(disk(full) + "/junk"); err != nil {
		t.Fatal(err)
	}
	leader := c.Leader()
	followers := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == leader })
	p.configure([]*cluster.Node{leader, followers[0]})
	p.fires("NodeNotScraped", "")
	p.configure(c.Nodes)
	p.fires("VolumeDegraded", "on-n3")
	p.fires("DiskFilling", filling.Name)
	p.fires("DiskFull", full.Name)
	p.fires("ServiceDown", "app")
	credential := p.fires("CredentialExpiring", "")
	checkCapacity(t, c, filling, diskSize)
	// The service may also have a lesser problem, which the rule for other problems has to report.
	const faulted = `blockhouse_problems{kind="service", name="app", severity="faulted"}`
	p.waitForData(faulted)
	if list := p.query(`ALERTS{alertname="BlockhouseProblem"} and on (code, name) ` + faulted); len(list) > 0 {
		t.Errorf("the rule for other problems repeats the alert of the service: %+v", list)
	}
	for _, f := range []string{disk(filling) + "/junk", disk(full) + "/junk", dir + "/broken"} {
		if err := os.Remove(f); err != nil {
			t.Fatal(err)
		}
	}
	run(t, c, "service stop app")
	run(t, c, "service lock")
	p.waitForData("count(up == 1) == 3")

	t.Log("the leader loses power")
	leader = c.Leader()
	leader.PowerCut()
	p.fires("NodeDown", leader.Name)
	p.fires("FencePending", leader.Name)
	p.fires("VolumeDown", "on-"+leader.Name)
	p.fires("QuorumAtRisk", "")
	p.waitForData(`blockhouse_fence_pending_seconds{node="` + leader.Name + `"} > 0`)
	p.waitForData(`ALERTS{alertname="BlockhouseProblem", alertstate="firing", code="cluster.services-locked"}`)
	p.fired["BlockhouseProblem"] = true
	if now := p.fires("CredentialExpiring", ""); !now.ActiveAt.Equal(credential.ActiveAt) {
		t.Errorf("the change of leader restarted an alert: it was active since %v, and now since %v",
			credential.ActiveAt, now.ActiveAt)
	}

	t.Log("a second node loses power")
	second := c.Leader()
	second.PowerCut()
	p.fires("NoQuorum", "")
	p.waitForData(`count(up == 1) == 1 and absent(blockhouse_cluster_health) and absent(blockhouse_volume_health)`)

	t.Log("the nodes return, and a key rotation locks Prometheus out")
	leader.Start()
	second.Start()
	p.clears("NoQuorum", "")
	p.waitForData(`sum(blockhouse_node_state{state="online"}) == 3`)
	run(t, c, "service unlock")
	run(t, c, "service start app")
	run(t, c, "user remove ann --yes")
	target := c.Leader().OpenTarget(t.Context(), "disks")
	run(t, c, "lun create on-n1 --target %s", target)
	run(t, c, "volume replica add on-n3 n2")
	run(t, c, "problem ack volume.single-replica on-n1")
	run(t, c, "problem ack volume.single-replica on-n2")
	run(t, c, "cluster rotate-keys --yes")
	p.fires("ClusterUnreachable", "")
	run(t, c, "user certificate prometheus %s/renewed", dir)
	for _, f := range []string{pki.CAFile, pki.KeyFile, pki.CertFile} {
		write(t, filepath.Join(p.certs(), f), read(t, filepath.Join(dir, "renewed", f)))
	}
	p.waitForData(`count(up == 1) == 3 and max(blockhouse_cluster_health{health="ok"}) == 1`)
	p.clears("", "")
	p.waitForData(`blockhouse_problems_acknowledged{code="volume.single-replica", name="on-n1"}`)

	t.Log("the only backup of a volume is removed")
	run(t, c, "backup repository add r %s", t.TempDir())
	run(t, c, "backup create r on-n3 --verify")
	p.waitForData(`blockhouse_backup_last_verified_timestamp_seconds{repository="r", volume="on-n3"} > 0`)
	id := strings.TrimSpace(run(t, c, "backup list r -o name"))
	p.waitForData(`blockhouse_backup_last_info{kind="good", backup="` + id + `"}`)
	run(t, c, "backup remove r %s --yes", id)
	p.fires("BackupMissing", "")
	run(t, c, "backup create r on-n3")
	p.clears("BackupMissing", "")

	checkShareAlert(t)
	p.fired["BlockhouseShareFull"] = true

	for _, r := range shippedRules(t) {
		if !p.fired[r.Alert] {
			t.Errorf("the test has no fault for the rule %s", r.Alert)
		}
	}
	for _, query := range dashboardQueries(t) {
		p.waitForData(query)
	}
}

// expireSoon lets the credential of a user expire in two seconds. It uses the API, because clusteradm
// accepts no lifetime below one hour.
func expireSoon(t *testing.T, c *cluster.Cluster, user string) {
	t.Helper()
	client := c.Leader().API()
	list, err := api.Get[api.List[api.Credential]](t.Context(), client, api.PathCredentials)
	i := slices.IndexFunc(list.Items, func(x api.Credential) bool { return x.Name == user })
	if err != nil || i < 0 {
		t.Fatalf("the credential of %s is not in %+v: %v", user, list.Items, err)
	}
	if _, err := api.Post[api.Credential](t.Context(), client, api.PathCredentials+"/"+list.Items[i].ID+"/renew",
		api.CredentialRenew{ValidFor: 2 * time.Second}); err != nil {
		t.Fatal(err)
	}
}

// checkCapacity checks "node capacity" and the advice for a node whose disk is 85% full and has a
// replica of 100 MiB.
func checkCapacity(t *testing.T, c *cluster.Cluster, n *cluster.Node, size int64) {
	t.Helper()
	t.Log("\n" + run(t, c, "node capacity -o wide"))
	c.Wait("the capacity of "+n.Name, time.Minute, func() (bool, string) {
		out := run(t, c, "node capacity -o json")
		var list api.List[api.NodeCapacity]
		if err := json.Unmarshal([]byte(out), &list); err != nil {
			t.Fatal(err)
		}
		x := list.Items[n.Index-1]
		s, err := c.Leader().Status()
		advised := slices.ContainsFunc(s.Advice, func(p api.Problem) bool {
			return p.Code == api.ProblemNodeOverprovisioned && p.Name == n.Name
		})
		return err == nil && advised && x.Provisioned == 100<<20 && x.Data != nil && !x.Data.Filling && x.Volumes != nil &&
			x.Volumes.Size == size && x.Volumes.Filling && x.Volumes.Percent() >= 84, out + cluster.JSON(s.Advice)
	})
}
