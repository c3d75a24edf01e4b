package features

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// faultyBucket is an S3 bucket in memory that fails the requests of the test's choice.
type faultyBucket struct {
	mu      sync.Mutex
	objects map[string][]byte
	fault   func(method, key string) (status int) // 0 lets the request pass
}

func (b *faultyBucket) fail(fault func(method, key string) int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fault = fault
}

func (b *faultyBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	_, key, _ := strings.Cut(r.URL.Path[1:], "/")
	b.mu.Lock()
	defer b.mu.Unlock()
	object, exists := b.objects[key]
	switch status := b.fault(r.Method, key); {
	case status != 0:
		http.Error(w, "<Error><Code>Injected</Code><Message>injected fault</Message></Error>", status)
	case r.Method == http.MethodPut:
		b.objects[key] = withoutChunkSignatures(body)
	case r.Method == http.MethodDelete:
		delete(b.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case key == "":
		b.list(w, r.URL.Query().Get("prefix"))
	case exists:
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		w.Header().Set("Content-Length", strconv.Itoa(len(object)))
		_, _ = w.Write(object)
	default:
		http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
	}
}

func (b *faultyBucket) list(w io.Writer, prefix string) {
	fmt.Fprint(w, "<ListBucketResult>")
	for key, object := range b.objects {
		rest, below := strings.CutPrefix(key, prefix)
		if dir, _, nested := strings.Cut(rest, "/"); below && nested {
			fmt.Fprintf(w, "<CommonPrefixes><Prefix>%s/</Prefix></CommonPrefixes>", prefix+dir)
		} else if below {
			fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size></Contents>", key, len(object))
		}
	}
	fmt.Fprint(w, "</ListBucketResult>")
}

// withoutChunkSignatures decodes the body of an upload over plain HTTP.
func withoutChunkSignatures(body []byte) (data []byte) {
	for {
		header, rest, _ := bytes.Cut(body, []byte("\r\n"))
		length, _, _ := strings.Cut(string(header), ";")
		n, _ := strconv.ParseInt(length, 16, 32)
		if n == 0 {
			return data
		}
		data, body = append(data, rest[:n]...), rest[n+2:]
	}
}

func runOnce(t *testing.T, n *cluster.Node, command string) string {
	t.Helper()
	out, err := n.Command(t.Context(), "clusteradm "+command)
	if err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
	return out
}

// TestFaultyRepositoryBlocksNoOtherJob gives one repository the faults that would let a job wait forever.
func TestFaultyRepositoryBlocksNoOtherJob(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestRetentionGivesUpAndTheNextRunContinues
	t.Parallel()
	bucket := &faultyBucket{objects: map[string][]byte{}, fault: func(string, string) int { return 0 }}
	server := httptest.NewServer(bucket)
	t.Cleanup(server.Close)
	c := inprocess.New(t, 1).Up()
	n, secret := c.Leader(), filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func(command string) {
		t.Helper()
		runOnce(t, n, command)
	}
	fails := func(command string) {
		t.Helper()
		if out := refusal(t, n, command); !strings.Contains(out, "injected fault") {
			t.Fatalf("%s: %s", command, out)
		}
	}
	backups := func(want int) []api.Backup {
		t.Helper()
		return await(t, c, api.PathRepositories+"/r/backups", fmt.Sprint("the repository has ", want, " backups"),
			func(l api.List[api.Backup]) bool { return len(l.Items) == want }).Items
	}
	run("backup repository add r " + server.URL + "/bucket --region r1 --access-key key --secret-key-file " + secret)
	for _, name := range []string{"db", "mail"} {
		cluster.NewCaller(t, n.API()).CreateVolume(api.VolumeCreate{Name: name, Size: 1 << 20})
	}
	run("schedule add backup nightly --when monthly --repository r --keep 1 --full-every 1 --rate 8M")
	run("schedule run nightly --wait")
	first := backups(2)

	t.Log("deletions are denied, so only the retention fails")
	bucket.fail(func(method, _ string) int { return map[string]int{http.MethodDelete: http.StatusForbidden}[method] })
	fails("schedule run nightly --wait")
	backups(4)
	run("backup restore r " + first[0].ID + " first")
	run("volume delete first --now --yes")
	await(t, c, api.PathVolumes, "the copy is erased", func(l api.List[api.Volume]) bool { return len(l.Items) == 2 })

	t.Log("the repository is full, so a backup fails and does not keep a removal waiting")
	bucket.fail(func(method, _ string) int {
		return map[string]int{http.MethodPut: http.StatusInsufficientStorage}[method]
	})
	fails("backup create r " + first[0].Volume)
	run("backup remove r " + first[0].ID + " --yes")
	backups(3)

	t.Log("the uploads of the run's first volume keep failing, and the other volume is backed up meanwhile")
	stuck := first[0]
	if first[1].VolumeUUID < stuck.VolumeUUID {
		stuck = first[1]
	}
	tag := stuck.ID[:len(stuck.ID)-8][len("20060102-150405"):] // the same for all backups of the volume
	bucket.fail(func(method, key string) int {
		if method == http.MethodPut && strings.Contains(key, tag) {
			return http.StatusBadRequest
		}
		return 0
	})
	began := c.Now()
	run("schedule run nightly")
	await(t, c, api.PathBackupJobs, "the other volume is backed up", func(l api.List[api.BackupJob]) (ok bool) {
		for _, j := range l.Items {
			ok = ok || j.Kind == api.TaskBackup && j.State == api.TaskDone && j.Volume != stuck.Volume && j.Began.After(began)
		}
		return ok
	})
	bucket.fail(func(string, string) int { return 0 })
	await(t, c, api.PathSchedules+"/nightly", "the run succeeds", func(s api.Schedule) bool {
		return s.Runs[0].State == api.RunOK && s.Runs[0].Done == 2
	})
	backups(2)
}
