package snapshots

import (
	"crypto/sha256"
	"encoding/hex"
	"flag"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

var (
	imageMiB     = flag.Int("image-mib", 1024, "size of the image that is compared with restic")
	resticRounds = flag.Int("rounds", 5, "number of rounds of the comparison with restic")
)

// BenchmarkBackupAgainstRestic compares a full backup and a restore with those of restic, and reports the
// medians of the rounds. Both programs encrypt and compress the same image to new repositories in the same
// filesystem, and take turns to go first. The times are those of whole commands, until the data is durable.
// Each command of restic first derives a key from its passphrase. That time is subtracted, because a
// cluster stores the key.
func BenchmarkBackupAgainstRestic(b *testing.B) {
	testproc.Need(b, "restic")
	s, dir := newBackupSite(b, 1), b.TempDir()
	image, passphrase := filepath.Join(dir, "image"), s.secretFile("a long passphrase")
	s.writeMixedImage(image)
	s.run("volume import db " + image)
	want := s.sumOf(image)
	results := map[string][]float64{}
	for b.Loop() {
		for round := range *resticRounds {
			var ours, theirs backupTimes
			turns := []func(){
				func() { ours = s.timeBlockhouse(dir+"/work", passphrase, want, round == 0) },
				func() { theirs = s.timeRestic(dir+"/work", passphrase, image) },
			}
			for i := range turns {
				s.must(os.MkdirAll(dir+"/work/repository", 0o700))
				turns[(i+round)%2]()
				s.must(os.RemoveAll(dir + "/work"))
			}
			for name, value := range map[string]float64{
				"backup-s": ours.backup, "restic-backup-s": theirs.backup, "backup/restic": ours.backup / theirs.backup,
				"restore-s": ours.restore, "restic-restore-s": theirs.restore, "restore/restic": ours.restore / theirs.restore,
				"space/restic": ours.stored / theirs.stored,
			} {
				results[name] = append(results[name], value)
			}
		}
	}
	for name, values := range results {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], name)
	}
}

// backupTimes has the seconds of a backup and of a restore, and the bytes of the repository.
type backupTimes struct{ backup, restore, stored float64 }

func secondsOf(f func()) float64 {
	began := time.Now()
	f()
	return time.Since(began).Seconds()
}

// writeMixedImage writes an image without zeroes and duplicates. Every other MiB is random, and the rest
// looks like rows of a database.
func (s *backupSite) writeMixedImage(path string) {
	file, err := os.Create(path)
	s.must(err)
	random, chunk := rand.NewChaCha8([32]byte{}), make([]byte, 0, 2*mib)
	states := []string{"ordered", "paid", "shipped", "delivered", "returned"}
	for i := range *imageMiB {
		chunk = chunk[:0]
		if i%2 == 0 {
			_, _ = random.Read(chunk[:mib])
		}
		for i%2 == 1 && len(chunk) < mib {
			n := random.Uint64()
			chunk = strconv.AppendUint(append(chunk, `{"customer":`...), n>>40, 10)
			chunk = append(append(append(chunk, `,"currency":"EUR","state":"`...), states[n%5]...), `","amount":`...)
			chunk = append(strconv.AppendUint(chunk, n&0xffff, 10), "}\n"...)
		}
		_, err := file.Write(chunk[:mib])
		s.must(err)
	}
	s.must(file.Sync())
	s.must(file.Close())
}

func (s *backupSite) sumOf(path string) string {
	file, err := os.Open(path)
	s.must(err)
	defer file.Close()
	sum := sha256.New()
	_, err = io.Copy(sum, file)
	s.must(err)
	return hex.EncodeToString(sum.Sum(nil))
}

func (s *backupSite) bytesIn(dir string) (total float64) {
	s.must(filepath.Walk(dir, func(_ string, info os.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			total += float64(info.Size())
		}
		return err
	}))
	return total
}

func (s *backupSite) timeBlockhouse(dir, passphrase, want string, check bool) (t backupTimes) {
	s.run("backup repository add r " + dir + "/repository --passphrase-file " + passphrase)
	t.backup = secondsOf(func() { s.run("backup create r db --full") })
	id := s.backups()[0].ID
	t.restore = secondsOf(func() { s.run("backup restore r " + id + " copy") })
	t.stored = s.bytesIn(dir + "/repository")
	if check {
		if s.run("volume export copy " + dir + "/copy"); s.sumOf(dir+"/copy") != want {
			s.t.Fatal("the restored volume differs from the image")
		}
	}
	s.run("volume delete copy --now --yes")
	s.awaitNoVolume("copy")
	s.run("backup repository remove r --yes")
	return t
}

func (s *backupSite) timeRestic(dir, passphrase, image string) (t backupTimes) {
	restic := func(args ...string) {
		cmd := exec.CommandContext(s.t.Context(), "restic", args...)
		cmd.Env = append(os.Environ(), "RESTIC_REPOSITORY="+dir+"/repository", "RESTIC_PASSWORD_FILE="+passphrase,
			"RESTIC_CACHE_DIR="+dir+"/cache")
		if out, err := cmd.CombinedOutput(); err != nil {
			s.t.Fatalf("restic %v: %v\n%s", args, err, out)
		}
	}
	restic("init", "--repository-version", "2") // this version compresses
	unlock := secondsOf(func() { restic("cat", "config", "--no-lock") })
	t.backup = secondsOf(func() { restic("backup", image) }) - unlock
	t.restore = secondsOf(func() {
		restic("restore", "latest", "--target", dir+"/copy")
		file, err := os.Open(dir + "/copy" + image) // restic syncs its repository, but not what it restores
		s.must(err)
		defer file.Close()
		s.must(file.Sync())
	}) - unlock
	t.stored = s.bytesIn(dir + "/repository")
	return t
}
