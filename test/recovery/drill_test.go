package recovery

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// runningDrill is a process of "volume drill", with the record in the directory of its world.
type runningDrill struct {
	*exec.Cmd
	w        *world
	out, log bytes.Buffer
}

func (w *world) drill(args ...string) *runningDrill {
	w.t.Helper()
	d := &runningDrill{w: w, Cmd: exec.CommandContext(w.t.Context(), filepath.Join(cluster.Bin(w.t), "clusteradm"),
		append([]string{"volume", "drill", "--dir", w.dir, "--timeout", patience.String(), "-o", "json"}, args...)...)}
	d.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(w.Nodes[0].Run, "clusterd.sock"))
	d.Stdout, d.Stderr = &d.out, &d.log
	if err := d.Start(); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = d.Wait() }) // the end of the test has killed it
	return d
}

// awaitWrites waits until the record has further flushed writes, and returns the UUID of the volume.
func (d *runningDrill) awaitWrites(further int) string {
	d.w.t.Helper()
	var record struct {
		Volume struct{ UUID string }
		Writer struct{ Writes int }
	}
	goal := 0
	d.w.eventually("the drill makes progress", func() error {
		files, _ := filepath.Glob(filepath.Join(d.w.dir, "scratch-drill-*.json"))
		b, err := os.ReadFile(strings.Join(files, ""))
		if err != nil {
			return err
		}
		if err := json.Unmarshal(b, &record); err != nil {
			return err
		}
		if goal == 0 {
			goal = record.Writer.Writes + further
		}
		if record.Writer.Writes < goal {
			return fmt.Errorf("%d of %d writes", record.Writer.Writes, goal)
		}
		return nil
	})
	return record.Volume.UUID
}

// TestDrillAfterPowerCut cuts the power of a cluster during a drill. A disk that ignores flushes is one whose
// data goes back to an earlier moment. The drill either survives, or loses power too and is verified later.
func TestDrillAfterPowerCut(t *testing.T) {
	t.Parallel()
	for _, survives := range []bool{true, false} {
		t.Run(fmt.Sprint("survives=", survives), func(t *testing.T) {
			t.Parallel()
			w := newCluster(t, setup{nodes: 3})
			for _, honest := range []bool{true, false} {
				w.eventually("every node votes", w.allVote)
				w.drillThroughPowerCut(survives, honest)
			}
		})
	}
}

func (w *world) drillThroughPowerCut(survives, honest bool) {
	const ignored = 20
	t, d := w.t, w.drill()
	image := "data/volumes/" + d.awaitWrites(10) + ".img"
	earlier := map[string][]byte{}
	for _, n := range w.Nodes {
		b, err := os.ReadFile(filepath.Join(n.Dir, image))
		if err != nil {
			t.Fatal(err)
		}
		earlier[filepath.Join(n.Dir, image)] = b
	}
	for range 3 { // the first two updates of the record may be older than those images
		d.awaitWrites(ignored)
	}
	if !survives {
		_ = d.Process.Kill()
		_ = d.Wait()
	}
	w.powerOff(w.Nodes...)
	for path, b := range earlier {
		if !honest {
			if err := os.WriteFile(path, b, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	w.Start()
	if survives {
		d.awaitWrites(ignored)
		_ = d.Process.Signal(syscall.SIGINT)
	} else {
		d = w.drill("--verify")
	}
	_ = d.Wait() // the exit code is checked below

	var r struct {
		Writes, Lost, Pauses int
		Kept                 bool
	}
	err := json.Unmarshal(d.out.Bytes(), &r)
	code, reported := d.ProcessState.ExitCode(), strings.Contains(d.log.String(), "LOST: flushed write")
	t.Logf("honest=%v: exit %d\n%s%s", honest, code, &d.out, &d.log)
	switch {
	case err != nil || r.Writes < 3*ignored || survives && r.Pauses == 0:
		t.Fatalf("the result is incomplete: %v", err)
	case honest && (code != 0 || r.Lost != 0 || r.Kept || reported):
		t.Fatal("the drill has failed on honest disks")
	case !honest && (code != 1 || r.Lost == 0 || !r.Kept || !reported):
		t.Fatal("the drill has missed the loss")
	}
}
