//go:build s3

package snapshots

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

// TestBackupsToS3 runs against SeaweedFS on loopback, which it kills three times. See `make test-s3`.
func TestBackupsToS3(t *testing.T) {
	server, _ := startSeaweedFS(t)
	testBackups(t, server)
}

// TestFaultyProxyToS3 fails each request to SeaweedFS once with each fault.
func TestFaultyProxyToS3(t *testing.T) {
	server, _ := startSeaweedFS(t)
	testFaultyProxy(t, server.Config, true)
}

// TestVersionedBucketOnS3 checks that the retention reports the versions of a bucket, and deletes none.
func TestVersionedBucketOnS3(t *testing.T) {
	server, client := startSeaweedFS(t)
	s := newBackupSite(t, 1)
	s.must(client.EnableVersioning(t.Context(), "backups"))
	s.run("backup repository add r " + server.Location + " --access-key access --secret-key-file " + s.secretFile(server.SecretKey))
	s.run("volume create db --size 1M")
	disk, data := s.open("db"), make([]byte, 1<<20)
	s.run("schedule add backup nightly --when monthly --repository r --keep 1 --full-every 1")
	s.scribble(disk, data, 0)
	s.run("schedule run nightly --wait")
	first := s.backups()[0].ID
	s.scribble(disk, data, 0)
	if out := s.run("schedule run nightly --wait -o json"); !strings.Contains(out, "the bucket keeps versions") {
		t.Errorf("the run does not report the versions: %s", out)
	}
	left := s.backups()
	if len(left) != 1 || left[0].ID == first {
		t.Fatalf("backups: %+v", left)
	}
	s.run("backup restore r " + left[0].ID + " copy")
	s.compare("copy", data)
	var kept int64
	for version := range client.ListObjectsIter(t.Context(), "backups",
		minio.ListObjectsOptions{Prefix: "site/data/" + first + "/", Recursive: true, WithVersions: true}) {
		s.must(version.Err)
		kept += version.Size
	}
	if kept < int64(len(data)) {
		t.Errorf("the versions of the expired backup have only %d bytes", kept)
	}
}

// startSeaweedFS starts a server on loopback with the bucket "backups".
func startSeaweedFS(t *testing.T) (backupServer, *minio.Client) {
	testproc.Tier(t, testproc.Integration)
	const identities = `{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
		"credentials": [{"accessKey": "access", "secretKey": "secret-key"}]}]}`
	dir, port := t.TempDir(), testproc.FreePort(t)
	if err := os.WriteFile(filepath.Join(dir, "s3.json"), []byte(identities), 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{"weed", "-logtostderr", "server", "-dir=" + dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
		"-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-master.electionTimeout=1s", "-volume.max=50",
		"-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock",
		fmt.Sprint("-s3.port=", port)}
	for flag := range strings.FieldsSeq(`master.port master.port.grpc volume.port volume.port.grpc filer.port
		filer.port.grpc s3.port.grpc`) {
		args = append(args, fmt.Sprintf("-%s=%d", flag, testproc.FreePort(t)))
	}
	address := fmt.Sprint("127.0.0.1:", port)
	server := backupServer{Config: objectstore.Config{Location: "http://" + address + "/backups/site", AccessKey: "access",
		SecretKey: "secret-key"}}
	var weed *testproc.Proc
	server.start = func() { weed = testproc.Start(t, testproc.Spec{Name: "weed", Args: args, Dir: dir}) }
	server.stop = func() {
		if err := weed.Kill(); err != nil {
			t.Fatal(err)
		}
		<-weed.Done()
	}
	server.start()

	transport := &http.Transport{}
	t.Cleanup(transport.CloseIdleConnections)
	client, err := minio.New(address, &minio.Options{Creds: credentials.NewStaticV4(server.AccessKey, server.SecretKey, ""),
		Transport: transport})
	if err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the bucket is created", 2*time.Minute, func() (bool, string) {
		err := client.MakeBucket(t.Context(), "backups", minio.MakeBucketOptions{})
		return err == nil, fmt.Sprintf("%v\n%s", err, weed.Tail(20))
	})
	return server, client
}
