package e2e

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

var keepRelease = flag.String("keep-release", "",
	"TestRelease*: first store the data of this `version` of packaging/releases")

const releases = "testdata/releases"

// stored describes a stored cluster as its own release reported it.
type stored struct {
	Made time.Time `json:"made"`
	// Format is the cluster format. It is 0 in the files of releases up to 0.2.0.
	Format uint32 `json:"format,omitempty"`
	// Network is the first three bytes of the nodes' addresses. No other test uses them.
	Network string `json:"network"`
	// Config is added to the configuration file of every node.
	Config  string `json:"config,omitempty"`
	Target  string `json:"target"`
	Volumes []disk `json:"volumes"`
	// Lists holds the stored fields of the items that each list command printed.
	Lists map[string][]map[string]any `json:"lists,omitempty"`
	// QuorumDisk is what "qdisk list" printed for the quorum disk in the archive.
	QuorumDisk []map[string]any `json:"quorum_disk,omitempty"`
	// Grant and LockToken are set from cluster format 2 on. The archive then also has host
	// tokens and a saved cluster.
	Grant     *api.DiskGrant `json:"grant,omitempty"`
	LockToken uint64         `json:"lock_token,omitempty"`
}

// now returns the time at which the tests open the cluster. It is always the next day, because
// certificates and deleted volumes expire.
func (s stored) now() time.Time { return s.Made.Add(24 * time.Hour) }

// disk is a volume as a host and an administrator see it.
type disk struct {
	Name      string   `json:"name"`
	UUID      string   `json:"uuid"`
	WWID      string   `json:"wwid"`
	LUN       int      `json:"lun"`
	Size      int64    `json:"size"`
	BlockSize int      `json:"block_size"`
	Integrity bool     `json:"integrity"`
	Copies    []string `json:"copies"`
	Data      string   `json:"data"` // SHA-256
}

// The secrets of the stored clusters are public.
const releaseUser, releaseSecret, releasePassphrase = "alice", "alice-of-the-release", "passphrase of the release"

// releaseNodes prepares three nodes at the addresses of a stored cluster.
func releaseNodes(t *testing.T, s stored) *cluster.Cluster {
	t.Helper()
	network := cmp.Or(s.Network, "127.200.84")
	c := cluster.New(t, 3, cluster.At(network+".1", network+".2", network+".3"), cluster.Config(s.Config))
	// The addresses are fixed, so a second run of this test on the machine waits for this port.
	c.Wait("no other test uses "+network, 5*time.Minute, func() (bool, string) {
		l, err := net.Listen("tcp", network+".254:7420")
		if err == nil {
			t.Cleanup(func() { _ = l.Close() })
		}
		return err == nil, fmt.Sprint(err)
	})
	return c
}

// TestReleases starts the current binaries on the data directories that each release wrote. The
// configuration, the secrets and the data must be intact after the start, which migrates an
// older format, after the upgrade to the newest cluster format, and after a restore from the release's saved cluster.
func TestReleases(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	t.Parallel()
	if *keepRelease != "" && !t.Run("store", func(t *testing.T) { storeRelease(t, release.Find(t, *keepRelease)) }) {
		return
	}
	names := []string{"0.1.0"}
	for _, r := range release.All(t) {
		names = append(names, r.Version+"-degraded")
	}
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			openStoredCluster(t, filepath.Join(releases, name))
		})
	}
}

func openStoredCluster(t *testing.T, name string) {
	var want stored
	readJSON(t, name+".json", &want)
	cluster.Bin(t)
	c := releaseNodes(t, want)
	n1 := c.Nodes[0]
	unpack(t, name+".tar.gz", c.Dir)
	adjustableClocks(t, c.Nodes...)(time.Until(want.now()).Round(time.Second), c.Nodes...)

	intact := func(when string) {
		t.Helper()
		t.Log("checking the cluster", when)
		awaitHealthy(c, n1)
		checkStoredDisks(t, c, want)
		checkLists(t, n1, want.Lists)
		if want.Grant != nil {
			checkHostTokens(t, c, want)
			if got := lockToken(t, n1); got <= want.LockToken {
				t.Errorf("the lock token is %d, and it was already %d", got, want.LockToken)
			}
		}
	}
	stop := func() {
		t.Helper()
		for _, n := range c.Nodes {
			n.Stop()
		}
		checkReplicaFiles(t, c, want.Volumes)
	}

	c.Start()
	intact("after the start")
	if want.QuorumDisk != nil {
		if got := listItems(t, n1, "qdisk", "list", storedFile(c, "qdisk")); !containsJSON(got, want.QuorumDisk) {
			t.Errorf("the quorum disk has\n%s\nand it had\n%s", cluster.JSON(got), cluster.JSON(want.QuorumDisk))
		}
	}
	upgradeToNewest(t, n1)
	stop()
	c.Start()
	intact("after the upgrade")
	if want.Grant == nil {
		return
	}
	admOn(t, n1, "volume", "undelete", "deleted")
	checkTokenAfterRotation(t, c, want)
	stop()

	// Go back to what the release left, without any Raft log.
	for _, n := range c.Nodes {
		if err := os.RemoveAll(filepath.Join(n.Dir, "data")); err != nil {
			t.Fatal(err)
		}
	}
	unpack(t, name+".tar.gz", c.Dir)
	for _, n := range c.Nodes {
		if err := os.RemoveAll(filepath.Join(n.Dir, "data", "raft")); err != nil {
			t.Fatal(err)
		}
	}
	n1.Start()
	admOn(t, n1, "init", "--restore", storedFile(c, "cluster.bh"), "--passphrase-file", storedFile(c, "passphrase"),
		"--yes-i-reset-them", "n2,n3")
	c.Nodes[1].Start()
	c.Nodes[2].Start()
	intact("after the restore")
	upgradeToNewest(t, n1)
	intact("after the restore and the upgrade")
	stop()
}

// upgradeToNewest activates the newest cluster format.
func upgradeToNewest(t *testing.T, n *cluster.Node) {
	t.Helper()
	admOn(t, n, "upgrade", "run")
	if s, err := n.Status(); err != nil || s.Format.InForce != clusterformat.Newest {
		t.Fatalf("the formats after the upgrade are %+v (%v)", s.Format, err)
	}
}

// storedFile returns the path of a file that is archived together with the data directories.
func storedFile(c *cluster.Cluster, name string) string { return filepath.Join(c.Dir, "files", name) }

func readJSON(t *testing.T, name string, v any) {
	t.Helper()
	b, err := os.ReadFile(name)
	if err == nil {
		err = json.Unmarshal(b, v)
	}
	if err != nil {
		t.Fatalf("%v (docs/releasing.md explains how to store the data of a release)", err)
	}
}

// admOn runs the clusteradm of the node's version on the node, and returns its standard output.
func admOn(t *testing.T, n *cluster.Node, args ...string) []byte {
	t.Helper()
	out, err := tryAdmOn(t, n, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// tryAdmOn is like admOn, but returns an error if the command fails.
func tryAdmOn(t *testing.T, n *cluster.Node, args ...string) ([]byte, error) {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), filepath.Join(cmp.Or(n.Programs, cluster.Bin(t)), "clusteradm"),
		append([]string{"--timeout", "2m"}, args...)...)
	// Unlike --socket, the variable can be overridden with --certs.
	cmd.Env, cmd.Stderr = append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(n.Run, "clusterd.sock")), &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("clusteradm %v on %s: %w\n%s%s", args, n.Name, err, out, &stderr)
	}
	return out, nil
}

func listItems(t *testing.T, n *cluster.Node, command ...string) []map[string]any {
	t.Helper()
	var list struct{ Items []map[string]any }
	if err := json.Unmarshal(admOn(t, n, append(command, "-o", "json")...), &list); err != nil {
		t.Fatalf("%s: %v", command, err)
	}
	return list.Items
}

// lastingItems returns the items that a list command prints, without the temporary snapshots of a resync.
func lastingItems(t *testing.T, n *cluster.Node, command string) []map[string]any {
	t.Helper()
	return slices.DeleteFunc(listItems(t, n, strings.Fields(command)...),
		func(item map[string]any) bool { return item["purpose"] == "sync" })
}

// recordLists runs each list command, and returns the given fields of its items.
func recordLists(t *testing.T, n *cluster.Node, fieldsByCommand map[string]string) map[string][]map[string]any {
	t.Helper()
	lists := map[string][]map[string]any{}
	for command, fields := range fieldsByCommand {
		if lists[command] = lastingItems(t, n, command); len(lists[command]) == 0 {
			t.Fatalf("%s prints no items", command)
		}
		for _, item := range lists[command] {
			maps.DeleteFunc(item, func(field string, _ any) bool { return !slices.Contains(strings.Fields(fields), field) })
		}
	}
	return lists
}

// checkLists checks that each command still prints what recordLists has returned for it.
func checkLists(t *testing.T, n *cluster.Node, lists map[string][]map[string]any) {
	t.Helper()
	for command, items := range lists {
		if got := lastingItems(t, n, command); !containsJSON(got, items) {
			t.Errorf("%s prints\n%s\nand it printed\n%s", command, cluster.JSON(got), cluster.JSON(items))
		}
	}
}

// containsJSON reports whether the decoded JSON value got contains want. An object may have more
// fields, and a list may have another order.
func containsJSON(got, want any) bool {
	g, w := reflect.ValueOf(got), reflect.ValueOf(want)
	switch {
	case g.Kind() != w.Kind():
		return false
	case w.Kind() == reflect.Map:
		for _, key := range w.MapKeys() {
			if v := g.MapIndex(key); !v.IsValid() || !containsJSON(v.Interface(), w.MapIndex(key).Interface()) {
				return false
			}
		}
		return true
	case w.Kind() == reflect.Slice:
		for i := range w.Len() {
			found := false
			for j := range g.Len() {
				found = found || containsJSON(g.Index(j).Interface(), w.Index(i).Interface())
			}
			if !found {
				return false
			}
		}
		return g.Len() == w.Len()
	}
	return got == want
}

func lockToken(t *testing.T, n *cluster.Node) uint64 {
	t.Helper()
	out := admOn(t, n, "lock", "run", "stored", "--wait", "1m", "--", "sh", "-c", "echo $BLOCKHOUSE_LOCK_TOKEN")
	token, err := strconv.ParseUint(strings.TrimSpace(string(out)), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// checkHostTokens checks that the host's token still gets its grant, and that the token which it
// replaced is still refused.
func checkHostTokens(t *testing.T, c *cluster.Cluster, want stored) {
	t.Helper()
	grant := func(file string) (api.DiskGrant, error) {
		var token api.HostToken
		readJSON(t, storedFile(c, file), &token)
		keys, err := pki.NewFiles([]byte(token.Cert), []byte(token.Key), []byte(token.CAs))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		host := api.DialTLS(token.Addresses[0], keys.ClientTLS(want.now, pki.Want{Role: pki.Node}))
		defer host.Close()
		return retryIfUnknown(t, func(ctx context.Context) (api.DiskGrant, error) {
			return api.Post[api.DiskGrant](ctx, host, api.PathDisks, api.DiskAttach{Volume: want.Grant.Volume, Held: true})
		})
	}
	w := want.Grant
	if g, err := grant("host.token"); err != nil || g.Grant != w.Grant || g.WWID != w.WWID || g.Initiator != w.Initiator ||
		g.User != w.User || g.Secret != w.Secret {
		t.Errorf("the host gets %+v, %v; its grant was %+v", g, err, w)
	}
	if _, err := grant("revoked.token"); err == nil || api.AsError(err).Code != api.CodeDenied {
		t.Errorf("the revoked token is not denied: %v", err)
	}
}

// checkTokenAfterRotation checks that the cluster has recorded the expiry of the release's host
// token at its first use, and that the token survives a key rotation.
func checkTokenAfterRotation(t *testing.T, c *cluster.Cluster, want stored) {
	t.Helper()
	var stored api.HostToken
	readJSON(t, storedFile(c, "host.token"), &stored)
	n1 := c.Nodes[0]
	if h := listItems(t, n1, "host", "list")[0]; !containsJSON(h, map[string]any{"credential": map[string]any{
		"state": "valid", "expires": stored.Ends.UTC().Format(time.RFC3339)}}) {
		t.Errorf("the token ends at %v, but the host is listed as %v", stored.Ends, h)
	}
	rotateKeys(t, c, n1, api.RotateKeys{})
	waitKeys(t, c, n1, "the rotation is done", done)
	keys, err := pki.TokenFiles([]byte(stored.Cert), []byte(stored.Key), []byte(stored.CAs))
	if err != nil {
		t.Fatal(err)
	}
	host := api.DialAny(stored.Addresses, keys.TokenTLS(want.now, func() {}), nil)
	defer host.Close()
	g, err := retryIfUnknown(t, func(ctx context.Context) (api.DiskGrant, error) {
		return api.Post[api.DiskGrant](ctx, host, api.PathDisks, api.DiskAttach{Volume: want.Grant.Volume, Held: true})
	})
	if err != nil || g.Secret != want.Grant.Secret {
		t.Errorf("after the rotation, the host gets %+v, %v", g, err)
	}
}

// checkReplicaFiles checks the data of every replica of a stopped cluster. A host only reads
// from the primary, so it would not notice a replica that still lacks writes.
func checkReplicaFiles(t *testing.T, c *cluster.Cluster, volumes []disk) {
	t.Helper()
	for _, v := range volumes {
		for _, node := range v.Copies {
			data, err := os.ReadFile(filepath.Join(c.Node(node).Dir, "data", "volumes", v.UUID+".img"))
			if sum := sha256.Sum256(data); err != nil || hex.EncodeToString(sum[:]) != v.Data {
				t.Errorf("the replica of %s on %s has the wrong data (%v)", v.Name, node, err)
			}
		}
	}
}

// readDisks reads the volumes of the target as a host does.
func readDisks(t *testing.T, c *cluster.Cluster, target string) (out []disk) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	l, err := api.Get[api.List[api.Volume]](ctx, c.Nodes[0].API(), api.PathVolumes)
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range l.Items {
		i := len(out)
		if !slices.Contains(v.LUNs, fmt.Sprint(target, "/", i+1)) {
			continue
		}
		d := openRelease(ctx, t, c, target, i+1)
		data := make([]byte, v.Size)
		if err := d.ReadAt(ctx, data, 0); err != nil {
			t.Fatalf("read %s: %v", v.Name, err)
		}
		sum := sha256.Sum256(data)
		out = append(out, disk{Name: v.Name, UUID: v.UUID, WWID: d.ID(), LUN: i + 1, Size: d.Info().Size,
			BlockSize: d.Info().BlockSize, Integrity: v.Integrity, Copies: slices.Sorted(slices.Values(v.Replicas)),
			Data: hex.EncodeToString(sum[:])})
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
	return out
}

// openRelease opens a LUN through all portals, using the stored CHAP secret.
func openRelease(ctx context.Context, t *testing.T, c *cluster.Cluster, target string, lun int) *multipath.Device {
	t.Helper()
	o := multipath.Options{Session: initiator.Config{InitiatorName: "iqn.2026-11.test:host",
		CHAP: &iscsi.CHAPCredentials{User: releaseUser, Secret: []byte(releaseSecret)}}}
	for _, n := range c.Nodes {
		o.Paths = append(o.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: target, LUN: scsi.LUN(lun)})
	}
	var d *multipath.Device
	c.Wait(fmt.Sprint("LUN ", lun, " opens"), 30*time.Second, func() (bool, string) {
		var err error
		d, err = multipath.Open(ctx, o)
		return err == nil, fmt.Sprint(err)
	})
	return d
}

// storeRelease creates a small cluster with the binaries of a release, writes to it, stops it,
// and archives it.
func storeRelease(t *testing.T, r release.Release) {
	name := filepath.Join(releases, r.Version+"-degraded")
	refuseToReplace(t, name+".tar.gz")
	s := stored{Format: r.Format, Network: fmt.Sprint("127.200.", 85+slices.Index(release.All(t), r))}
	if r.Format >= 2 {
		s.Config = "[storage]\nkeep_deleted = \"8784h\""
	}
	c := releaseNodes(t, s)
	for _, n := range c.Nodes {
		n.Programs = r.Bin(t)
	}
	if err := os.Mkdir(storedFile(c, ""), 0o700); err != nil {
		t.Fatal(err)
	}
	c.Up()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	lead := c.Leader()
	s.Made, s.Target = time.Now().UTC().Truncate(time.Second), lead.OpenTarget(ctx, "disks")
	write := func(lun int, size int64, text string) {
		d := openRelease(ctx, t, c, s.Target, lun)
		for off := int64(0); off < size; off += 1 << 20 {
			p := []byte(strings.Repeat(fmt.Sprintf("%-10s%22d", text, off), 2048))
			if err := d.WriteAt(ctx, p, off+8192, block.FUA); err != nil {
				t.Fatal(err)
			}
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := api.Post[api.Account](ctx, lead.API(), api.PathAccounts,
		api.AccountCreate{Name: releaseUser, Secret: releaseSecret}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Post[api.Account](ctx, lead.API(), api.PathBindings,
		api.AccountBind{Target: s.Target, Account: releaseUser}); err != nil {
		t.Fatal(err)
	}
	for i, q := range []api.LUNCreate{
		{Volume: "alpha", Size: 4 << 20, BlockSize: 512, Replicas: 3},
		{Volume: "beta", Size: 8 << 20, BlockSize: 4096, Replicas: 2, Integrity: true},
		{Volume: "gamma", Size: 4 << 20, BlockSize: 4096, Replicas: 3, Integrity: true},
	} {
		q.Target, q.LUN = s.Target, i+1
		c.CreateLUN(q)
		write(q.LUN, q.Size, q.Volume)
		waitVolume(ctx, t, c, lead.API(), q.Volume, "all replicas are in sync", func(v *api.Volume) bool {
			return len(v.ISR) == q.Replicas
		})
	}

	n1, n3 := c.Nodes[0], c.Nodes[2]
	if err := os.WriteFile(storedFile(c, "qdisk"), make([]byte, 4<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	admOn(t, n1, "qdisk", "create", storedFile(c, "qdisk"), "--yes")
	n3.Stop()
	n3.WriteConfig(fmt.Sprintf("[qdisk]\ndevice = %q", storedFile(c, "qdisk")))
	n3.Start()
	c.Wait("n3 has written to the quorum disk, and the cluster is healthy", time.Minute, func() (bool, string) {
		st, err := n1.Status()
		return err == nil && st.Health == api.HealthOK && len(listItems(t, n1, "qdisk", "list", storedFile(c, "qdisk"))) > 0,
			fmt.Sprint(err, cluster.JSON(st.Problems))
	})

	// Only these fields are stored state. The others change while the cluster runs.
	lists := map[string]string{
		"node list":    "name index roles raft api gossip portals initiator",
		"target list":  "iqn tid alias",
		"lun list":     "target lun volume read_only wwid",
		"acl list":     "target kind value account",
		"account list": "name bindings",
		"volume list":  "name uuid size block_size replicas luns integrity limits",
	}
	if r.Format >= 2 {
		storeFormat2(t, c, &s)
		maps.Copy(lists, map[string]string{
			"volume list --deleted": "name uuid size replicas deleted",
			"host list":             "name created",
			"disk list":             "volume size host initiator target shared",
			"service list":          "name resources",
			"isns domain list":      "name members",
		})
	}
	s.Lists = recordLists(t, n1, lists)

	// n3 loses power and misses writes, so the other nodes record the blocks that it is missing.
	n3.PowerCut()
	c.Wait("n3 is fenced", time.Minute, func() (bool, string) {
		n, err := api.Get[api.Node](ctx, n1.API(), api.PathNodes+"/n3")
		return err == nil && n.State == api.NodeFenced, fmt.Sprint(err, n.State)
	})
	s.QuorumDisk = listItems(t, n1, "qdisk", "list", storedFile(c, "qdisk"))
	write(1, 2<<20, "later")
	write(3, 2<<20, "later")
	s.Volumes = readDisks(t, c, s.Target)
	n1.Stop()
	c.Nodes[1].Stop()

	writeRecord(t, name+".json", s)
	if err := pack(name+".tar.gz", c.Dir, "n1/data", "n2/data", "n3/data", "files"); err != nil {
		t.Fatal(err)
	}
}

// storeFormat2 adds the kinds of data that cluster format 2 introduced.
func storeFormat2(t *testing.T, c *cluster.Cluster, s *stored) {
	n1 := c.Nodes[0]
	for _, command := range []string{
		"volume limit alpha --iops 20000 --rate 500M",
		"volume create deleted --size 4M --replicas 2 --node n1,n2",
		"volume delete deleted --yes",
		"volume create hostdisk --size 4M --replicas 2 --node n1,n2",
		"service add web --script /bin/true --nodes n2,n1",
		"service stop web",
		"isns domain add stored disks iqn.2026-11.test:host",
	} {
		admOn(t, n1, strings.Fields(command)...)
	}
	admOn(t, n1, "host", "token", "create", "web1", storedFile(c, "revoked.token"))
	admOn(t, n1, "host", "token", "create", "web1", storedFile(c, "host.token"))
	grant, err := api.Post[api.DiskGrant](t.Context(), n1.API(), api.PathDisks, api.DiskAttach{Volume: "hostdisk", Host: "web1"})
	if err != nil {
		t.Fatal(err)
	}
	s.Grant, s.LockToken = &grant, lockToken(t, n1)
	if err := os.WriteFile(storedFile(c, "passphrase"), []byte(releasePassphrase), 0o600); err != nil {
		t.Fatal(err)
	}
	admOn(t, n1, "cluster", "save", storedFile(c, "cluster.bh"), "--passphrase-file", storedFile(c, "passphrase"))
}
