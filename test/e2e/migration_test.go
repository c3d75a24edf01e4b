package e2e

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/feature/migration"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// storedCluster unpacks the stopped cluster of a release. Its nodes use the real clock, like the binaries
// of a release.
func storedCluster(t *testing.T, archive string) (*cluster.Cluster, stored) {
	t.Helper()
	name := filepath.Join(releases, archive)
	var want stored
	readJSON(t, name+".json", &want)
	cluster.Bin(t)
	c := releaseNodes(t, want)
	unpack(t, name+".tar.gz", c.Dir)
	return c, want
}

// fileSums returns the checksum of every file below dir, by relative path.
func fileSums(t *testing.T, dir string) map[string][sha256.Size]byte {
	t.Helper()
	sums := map[string][sha256.Size]byte{}
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(filepath.Join(dir, path))
		sums[path] = sha256.Sum256(b)
		return err
	})
	if err != nil || len(sums) == 0 {
		t.Fatalf("read %s: %d files, %v", dir, len(sums), err)
	}
	return sums
}

func dataDirOf(n *cluster.Node, names ...string) string {
	return filepath.Join(n.Dir, "data", filepath.Join(names...))
}

// awaitReported waits until the status of n has a problem or advice with the given code that contains text.
func awaitReported(c *cluster.Cluster, n *cluster.Node, code api.ProblemCode, text string) {
	c.Wait(fmt.Sprintf("%s reports %s with %q", n.Name, code, text), time.Minute, func() (bool, string) {
		s, err := n.Status()
		all := slices.Concat(s.Problems, s.Advice)
		return slices.ContainsFunc(all, func(p api.Problem) bool { return p.Code == code && strings.Contains(cluster.JSON(p), text) }),
			fmt.Sprint(err, cluster.JSON(all))
	})
}

func checkStoredDisks(t *testing.T, c *cluster.Cluster, want stored) {
	t.Helper()
	if got := readDisks(t, c, want.Target); !reflect.DeepEqual(got, want.Volumes) {
		t.Errorf("the volumes are\n%s\nand they were\n%s", cluster.JSON(got), cluster.JSON(want.Volumes))
	}
}

func awaitHealthy(c *cluster.Cluster, n *cluster.Node) {
	allOnline(c, n)
	c.Wait("the cluster is healthy", 2*time.Minute, func() (bool, string) {
		s, err := n.Status()
		return err == nil && s.Health == api.HealthOK, fmt.Sprint(err, cluster.JSON(s.Problems))
	})
}

func wantRefusal(t *testing.T, n *cluster.Node, command, text string) {
	t.Helper()
	if out, err := n.Command(t.Context(), command); err == nil || !strings.Contains(out, text) {
		t.Errorf("%s on %s: got %v, want a refusal with %q:\n%s", command, n.Name, err, text, out)
	}
}

// TestMigrationWithoutAMember migrates a cluster of release 0.2.0 while n3 is stopped. n3 then returns with
// an older version, and later with this one.
func TestMigrationWithoutAMember(t *testing.T) {
	previous := release.Find(t, "0.4.0").Bin(t)
	t.Parallel()
	c, want := storedCluster(t, "0.2.0-degraded")
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	n3.UseRealBootID()
	before, log := fileSums(t, dataDirOf(n1)), fileSums(t, dataDirOf(n1, "raft"))
	n1.Start()
	n2.Start()
	awaitReported(c, n1, api.ProblemClusterMigrationWaiting, "upgrade run --stopped n3\"")
	for _, command := range []string{"volume list", "upgrade run", "upgrade run --stopped n2", "upgrade run --stopped n3,n4"} {
		wantRefusal(t, n1, "clusteradm "+command, "clusteradm upgrade run --stopped n3")
	}
	if !reflect.DeepEqual(fileSums(t, dataDirOf(n1)), before) {
		t.Error("the waiting node has changed its files")
	}

	admOn(t, n1, "upgrade", "run", "--stopped", "n3")
	if !reflect.DeepEqual(fileSums(t, dataDirOf(n1, migration.CopyDir, "raft")), log) {
		t.Error("the copy differs from the Raft log of the release")
	}
	checkStoredDisks(t, c, want)
	awaitReported(c, n1, api.ProblemClusterMigrationStep, "clusteradm upgrade run")
	awaitReported(c, n1, api.ProblemClusterSelfHealingOff, "self-heal on")
	wantRefusal(t, n1, "clusteradm upgrade run", "n3")

	t.Log("n3 returns with release 0.4.0")
	n3.Programs = previous
	n3.Start()
	awaitReported(c, n1, api.ProblemNodeVersionTooOld, "formats up to 4")
	admOn(t, n1, "volume", "create", "reserved", "--size", "4M", "--reserve", "--replicas", "2") // a command of format 4
	checkStoredDisks(t, c, want)
	if s, err := n3.Status(); err != nil || s.Format.InForce >= clusterformat.Oldest || s.Quorum.Quorate {
		t.Errorf("the old node has taken part in the cluster: %v, %s", err, cluster.JSON(s))
	}
	n3.Stop()

	t.Log("n3 returns with this version")
	n3.Programs = ""
	n3.Start()
	awaitHealthy(c, n1)
	fileSums(t, dataDirOf(n3, migration.CopyDir))
	admOn(t, n1, "upgrade", "run")
	s, err := n1.Status()
	if err != nil || s.Format.InForce != clusterformat.Newest || strings.Contains(cluster.JSON(s), string(api.ProblemClusterMigrationStep)) {
		t.Errorf("the upgrade is not complete: %v, %s", err, cluster.JSON(s))
	}
	for _, n := range c.Nodes {
		n.Stop()
	}
	checkReplicaFiles(t, c, want.Volumes)
}

// TestMigrationWaitsForRunningNodes starts this version on one node of a cluster that release 0.4.0
// runs in format 3. The node stays out until that cluster has format 4.
func TestMigrationWaitsForRunningNodes(t *testing.T) {
	previous := release.Find(t, "0.4.0").Bin(t)
	t.Parallel()
	c, want := storedCluster(t, "0.3.0-degraded")
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	for _, n := range c.Nodes {
		n.Programs = previous
		n.UseRealBootID()
	}
	c.Start()
	awaitHealthy(c, n1)
	n3.Stop()
	before := fileSums(t, dataDirOf(n3))
	n3.Programs = ""
	n3.Start()
	awaitReported(c, n3, api.ProblemClusterMigrationWaiting, "still running on n1, n2")
	wantRefusal(t, n3, "clusteradm upgrade run --stopped n1,n2", "install release 0.4.0")
	checkStoredDisks(t, c, want)
	if !reflect.DeepEqual(fileSums(t, dataDirOf(n3)), before) {
		t.Error("the waiting node has changed its files")
	}

	t.Log("n3 is allowed to migrate, but the old cluster starts again")
	n1.Stop()
	n2.Stop()
	if out, err := n3.Command(t.Context(), "clusteradm --timeout 3s upgrade run --stopped n1,n2"); err == nil {
		t.Fatalf("the cluster is migrated without a quorum:\n%s", out)
	}
	awaitReported(c, n3, api.ProblemClusterNoQuorum, "")
	n1.Start()
	n2.Start()
	awaitReported(c, n3, api.ProblemNodeVersionTooOld, "node n1 runs an older version")
	checkStoredDisks(t, c, want)
	if s, err := n1.Status(); err != nil || s.Nodes[2].State == api.NodeOnline {
		t.Errorf("n3 has taken a lease from the old leader: %v, %s", err, cluster.JSON(s.Nodes))
	}
	n3.Stop()
	n3.Start()
	awaitReported(c, n3, api.ProblemClusterMigrationWaiting, "still running")

	t.Log("a new node cannot join")
	fresh := cluster.New(t, 1).Nodes[0]
	fresh.Name = "fresh"
	fresh.WriteConfig("")
	fresh.Start()
	token, err := api.Post[api.Token](t.Context(), n1.API(), api.PathTokens, api.TokenCreate{})
	if err != nil {
		t.Fatal(err)
	}
	_, err = api.Post[api.Done](t.Context(), fresh.API(), api.PathJoin, api.Join{Token: token.Secret, Address: n1.IP + ":7420"})
	if err == nil || !strings.Contains(err.Error(), "older release with format 3") {
		t.Errorf("the join returns %v", err)
	}
	if nodes := listItems(t, n1, "node", "list"); len(nodes) != 3 {
		t.Errorf("the refused join has left a member: %s", cluster.JSON(nodes))
	}

	admOn(t, n1, "upgrade", "run")
	awaitHealthy(c, n1)
	checkStoredDisks(t, c, want)
}

// TestMigrationSurvivesPowerCuts cuts the power of all nodes at each step of a migration from release 0.1.0,
// and at random times after those steps.
func TestMigrationSurvivesPowerCuts(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	t.Parallel()
	random := rand.New(rand.NewPCG(uint64(testproc.Seed(t, 1)), 0))
	for round := range testproc.Rounds(t, 1) {
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			c, want := storedCluster(t, "0.1.0-degraded")
			n1 := c.Nodes[0]
			adjustableClocks(t, c.Nodes...)(time.Until(want.now()).Round(time.Second), c.Nodes...)
			copied := func(n *cluster.Node) bool {
				_, err := os.Stat(dataDirOf(n, migration.CopyDir))
				return err == nil
			}
			migrated := func(n *cluster.Node) bool {
				s, err := n.Status()
				return err == nil && s.Format.InForce == clusterformat.Oldest
			}
			logs := func(text string) func(*cluster.Node) bool {
				return func(n *cluster.Node) bool { return strings.Contains(n.Proc().Tail(1<<20), text) }
			}
			for _, step := range []func(*cluster.Node) bool{(*cluster.Node).Running, copied, logs("clusterd is up"), migrated} {
				c.Start()
				c.Wait("a node has reached the step", time.Minute, func() (bool, string) { return slices.ContainsFunc(c.Nodes, step), "" })
				if round > 0 {
					time.Sleep(time.Duration(random.IntN(500)) * time.Millisecond)
				}
				for _, n := range c.Nodes {
					n.PowerCut()
				}
			}

			c.Start()
			awaitHealthy(c, n1)
			checkStoredDisks(t, c, want)
			checkLists(t, n1, want.Lists)
			for _, v := range want.Volumes {
				c.Wait(v.Name+" is verified, because format 1 had a weak checksum", 2*time.Minute, func() (bool, string) {
					out := string(admOn(t, n1, "volume", "status", v.Name, "-o", "json"))
					return strings.Contains(out, `"compared"`), out
				})
			}
			for _, n := range c.Nodes {
				n.Stop()
				fileSums(t, dataDirOf(n, migration.CopyDir))
			}
			checkReplicaFiles(t, c, want.Volumes)
		})
	}
}

// TestMigrationOfTheLastNode opens a cluster of release 0.1.0 of which only one node is left.
func TestMigrationOfTheLastNode(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	t.Parallel()
	c, want := storedCluster(t, "0.1.0")
	n1 := c.Nodes[0]
	n1.Start()
	if out, err := n1.Command(t.Context(), "clusteradm --timeout 5s upgrade run --stopped n2,n3"); err == nil {
		t.Fatalf("the cluster is migrated without a quorum:\n%s", out)
	}
	n1.PowerCut() // the names are kept
	n1.Start()
	awaitReported(c, n1, api.ProblemClusterNoQuorum, "")
	admOn(t, n1, "cluster", "force-quorum", "--yes-i-reset-them", "n2,n3")
	awaitReported(c, n1, api.ProblemClusterMigrationStep, "from cluster format 1")
	c.Nodes[1].Start()
	c.Nodes[2].Start()
	allOnline(c, n1)
	checkStoredDisks(t, c, want)
}

// TestMigrationAfterAForcedQuorum starts the nodes that a forced quorum has left behind while the node with
// the current history still waits. With either version, they must not continue their own history.
func TestMigrationAfterAForcedQuorum(t *testing.T) {
	previous := release.Find(t, "0.4.0").Bin(t)
	t.Parallel()
	t.Run("0.4.0", func(t *testing.T) { migrateAfterAForcedQuorum(t, previous, previous) })
	t.Run("this version", func(t *testing.T) { migrateAfterAForcedQuorum(t, previous, "") })
}

// migrateAfterAForcedQuorum forces the quorum with the programs previous, and starts the lost nodes with the
// programs returning.
func migrateAfterAForcedQuorum(t *testing.T, previous, returning string) {
	c, want := storedCluster(t, "0.1.0")
	n1, lost := c.Nodes[0], c.Nodes[1:]
	for _, n := range c.Nodes {
		n.Programs = previous
		n.UseRealBootID()
	}
	n1.Start()
	admOn(t, n1, "cluster", "force-quorum", "--yes-i-reset-them", "n2,n3")
	n1.Stop()
	n1.Programs = ""
	n1.Start()
	for _, n := range lost {
		n.Programs = returning
		n.Start()
	}
	for _, n := range lost {
		c.Wait(n.Name+" has set its log aside", time.Minute, func() (bool, string) {
			_, err := os.Stat(dataDirOf(n, "raft-aside"))
			return err == nil, fmt.Sprint(err)
		})
	}
	for _, n := range lost {
		n.Stop()
		n.Programs = ""
		n.Start()
	}
	allOnline(c, n1)
	checkStoredDisks(t, c, want)
}
