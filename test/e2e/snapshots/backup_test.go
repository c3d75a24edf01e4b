package snapshots

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

// backupServer is the place where a test keeps its repository.
type backupServer struct {
	objectstore.Config
	stop, start func()
}

func TestBackupsToDirectory(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "mounted")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	move := func(from, to string) func() {
		return func() {
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
		}
	}
	testBackups(t, backupServer{objectstore.Config{Location: dir}, move(dir, dir+".away"), move(dir+".away", dir)})
}

// testBackups writes a full and ten incremental backups of an encrypted volume through outages of the
// server and the leader. It then destroys the cluster, and restores the backups on a new cluster.
func testBackups(t *testing.T, server backupServer) {
	old := newBackupSite(t, 3)
	keys := ""
	if !server.IsDirectory() {
		keys = " --access-key " + server.AccessKey + " --secret-key-file "
		old.refused("backup repository add r "+server.Location+keys+old.secretFile("a-wrong-key"), server.Location)
		keys += old.secretFile(server.SecretKey)
	}
	add := "backup repository add r " + server.Location + keys
	unlock := " --passphrase-file " + old.secretFile("the right passphrase")
	old.run(add + unlock)
	old.run("volume create db --size 24M --replicas 3 --encrypt")
	contents := old.writeChain(server)
	old.run("backup repository add plain " + t.TempDir())
	old.refused("backup create plain db", "--passphrase-file")
	for _, n := range old.Nodes {
		if n.Running() {
			n.Kill()
		}
	}

	s := newBackupSite(t, 1)
	s.refused(add, "--passphrase-file")
	s.refused(add+" --passphrase-file "+s.secretFile("a wrong passphrase"), "--passphrase-file")
	s.run(add + unlock)
	chain := s.backups()
	if len(chain) != len(contents) || chain[0].Parent != "" {
		t.Fatalf("backups: %+v", chain)
	}
	for i, b := range chain[1:] {
		if b.Parent != chain[i].ID || b.Stored > 100<<10 {
			t.Fatalf("not a small incremental backup: %+v", b)
		}
	}
	s.refused("backup restore r "+chain[10].ID+" v10", "--replicas")
	s.interrupt(server, s.start("backup restore r "+chain[10].ID+" v10 --replicas 1 --rate 2M"))
	s.refused("backup restore r "+chain[0].ID+" v10 --replicas 1", "v10")
	s.compare("v10", contents[10])
	awaitBackupObject(s, api.PathVolumes+"/v10", func(v api.Volume) bool { return v.Encrypted })
	restored := []int{5}
	if testproc.Selected(t, testproc.Soak) {
		restored = append(restored, 0, 1, 2, 3, 4, 6, 7, 8, 9)
	}
	for _, i := range restored {
		s.run(fmt.Sprintf("backup restore r %s v%d --replicas 1", chain[i].ID, i))
		s.compare(fmt.Sprint("v", i), contents[i])
	}
	s.damageChain(server, chain)
}

// interrupt takes the server away in the middle of a job, and waits until the job has completed.
func (s *backupSite) interrupt(server backupServer, id string) api.BackupJob {
	s.t.Helper()
	s.awaitJob(id, func(j api.BackupJob) bool { return j.Done >= 4<<20 })
	server.stop()
	s.awaitJob(id, func(j api.BackupJob) bool { return j.State == api.TaskWaiting })
	awaitBackupObject(s, api.PathTasks, func(l api.List[api.Task]) bool {
		return slices.ContainsFunc(l.Items, func(x api.Task) bool { return strings.HasSuffix(x.ID, id) && x.Why != "" })
	})
	server.start()
	return s.finish(id)
}

// writeChain writes eleven backups of the volume db, and returns their contents.
func (s *backupSite) writeChain(server backupServer) (contents [][]byte) {
	disk, data := s.open("db"), make([]byte, 24<<20)
	defer disk.Close()
	s.scribble(disk, data[:20<<20], 0)
	if j := s.interrupt(server, s.start("backup create r db --rate 2M")); j.Resumed < 4<<20 {
		s.t.Fatalf("the backup did not resume: %+v", j)
	}
	contents = append(contents, bytes.Clone(data))
	random := rand.New(rand.NewPCG(uint64(testproc.Seed(s.t, 1)), 0))
	for round := range int64(10) {
		for range 5 {
			off := 512 * random.Int64N(int64(len(data))/512-8)
			s.scribble(disk, data[off:off+4096], off)
		}
		s.must(disk.WriteZeroes(s.t.Context(), round<<20, 64<<10, block.MayUnmap))
		clear(data[round<<20:][:64<<10])
		contents = append(contents, bytes.Clone(data))
		if round != 4 {
			s.run("backup create r db")
			continue
		}
		server.stop()
		id := s.start("backup create r db")
		s.awaitJob(id, func(j api.BackupJob) bool { return j.State == api.TaskWaiting && j.Backup != "" })
		s.scribble(disk, data[:4096], 0) // belongs to the next backup
		lost := s.Leader()
		s.at = s.Nodes[(slices.Index(s.Nodes, lost)+1)%len(s.Nodes)]
		lost.Kill()
		server.start()
		s.finish(id)
	}
	return contents
}

// damageChain damages the fourth backup of a chain, and finally follows the advice of status.
func (s *backupSite) damageChain(server backupServer, chain []api.Backup) {
	ctx, victim, last := s.t.Context(), chain[3].ID, chain[10].ID
	store, err := objectstore.New(server.Config)
	s.must(err)
	parts, err := store.List(ctx, "data/"+victim)
	s.must(err)
	name := "data/" + victim + "/" + parts[0].Name
	object, err := store.Get(ctx, name, parts[0].Size)
	s.must(err)

	s.must(store.Put(ctx, name, object[:len(object)/2]))
	s.refused("backup restore r "+last+" broken --replicas 1", name)
	s.awaitNoVolume("broken")
	s.awaitProblem(api.ProblemBackupDamaged, "r/"+victim, true)
	s.must(store.Put(ctx, name, object))
	s.run("backup verify r " + last)
	s.awaitProblem(api.ProblemBackupDamaged, "r/"+victim, false)

	object[len(object)/2] ^= 1
	s.must(store.Put(ctx, name, object))
	s.refused("backup verify r "+last, name)
	s.refused("backup restore r "+last+" broken --replicas 1", name)
	s.refused("backup remove r "+victim+" --yes", "--dependents")
	_, removal, _ := strings.Cut(s.awaitProblem(api.ProblemBackupDamaged, "r/"+victim, true).Action, "only then run ")
	_, err = s.at.Type(ctx, removal)
	s.must(err)
	s.awaitProblem(api.ProblemBackupDamaged, "r/"+victim, false)
	if left := s.backups(); !slices.Equal(left, chain[:3]) {
		s.t.Fatalf("after the removal: %+v", left)
	}
}

// TestBackupLifeCycle covers retention, key rotation, growth, stopped jobs and lost snapshots.
func TestBackupLifeCycle(t *testing.T) {
	t.Parallel()
	s, dir := newBackupSite(t, 1), t.TempDir()
	s.refused("backup repository add r "+dir+"/missing", "missing")
	s.run("backup repository add r " + dir)
	s.refused("backup repository add twin "+dir+"/.", "--replace")
	s.run("backup repository add r " + dir + " --replace --node " + s.at.Name)
	s.run("volume create db --size 8M")
	disk, data := s.open("db"), make([]byte, 9<<20)
	s.scribble(disk, data[:8<<20], 0)

	s.run("schedule add backup nightly --when monthly --repository r --keep 1 --full-every 2 --verify")
	for _, want := range []int{1, 2, 1} {
		if s.run("schedule run nightly --wait"); len(s.backups()) != want {
			t.Fatalf("want %d backups: %+v", want, s.backups())
		}
	}
	s.run("cluster rotate-keys --yes")
	s.refused("backup repository remove r", "nightly")
	s.run("schedule remove nightly")

	s.scribble(disk, data[:4096], 0)
	s.run("volume resize db --size 9M")
	s.run("snapshot create db mine")
	s.scribble(disk, make([]byte, 4096), 0)
	grown := s.finish(s.start("backup create r db@mine")).Backup
	s.run("backup job stop " + s.start("backup restore r "+grown+" copy --rate 64K"))
	s.awaitNoVolume("copy")
	s.run("backup restore r " + grown + " copy")
	s.compare("copy", data)

	// A backup whose snapshot disappears fails, leaves nothing behind, and makes the next backup full.
	s.must(os.Rename(dir, dir+".away"))
	id := s.start("backup create r db@mine")
	s.awaitJob(id, func(j api.BackupJob) bool { return j.State == api.TaskWaiting })
	s.run("snapshot remove db mine --yes")
	advice := s.awaitProblem(api.ProblemBackupFailed, "r/db", true).Command
	awaitBackupObject(s, "/metrics", func(text api.RawBody) bool {
		return bytes.Contains(text, []byte(`blockhouse_backup_last_failed{repository="r",volume="db"} 1`))
	})
	if testproc.Selected(t, testproc.Soak) { // takes 15 seconds
		s.awaitProblem(api.ProblemBackupStalled, id+"-cleanup", true)
	}
	s.must(os.Rename(dir+".away", dir))
	s.run(strings.TrimPrefix(advice, "clusteradm "))
	s.awaitProblem(api.ProblemBackupFailed, "r/db", false)
	if all := s.backups(); len(all) != 3 || all[1].Parent != all[0].ID || all[2].Parent != "" {
		t.Fatalf("backups: %+v", all)
	}
	s.run("backup list r")
	s.run("backup repository remove r")
	s.Wait("the snapshots of the backups are removed", time.Minute, func() (bool, string) {
		out, err := s.at.Command(t.Context(), "clusteradm snapshot list db -o name")
		return err == nil && !strings.Contains(out, "backup-"), out
	})
}
