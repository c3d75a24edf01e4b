// Package test runs the CSI driver's binary against real clusters, kernels and Kubernetes.
package test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// patience limits every wait.
const patience = 3 * time.Minute

var (
	binDir string
	builds sync.Map // of func() error, by the binary's name
)

func TestMain(m *testing.M) {
	var err error
	binDir, err = os.MkdirTemp("", "blockhouse-csi-")
	// Packages cluster and lab build their binaries in the module of the working directory.
	if err = errors.Join(err, os.Chdir("../..")); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	code := m.Run()
	cluster.Clean()
	lab.Clean()
	os.RemoveAll(binDir)
	os.Exit(code)
}

// build builds a static binary in the driver's module once, and returns its path.
func build(t testing.TB, name, pkg string, tags ...string) string {
	t.Helper()
	path := filepath.Join(binDir, name)
	once, _ := builds.LoadOrStore(name, sync.OnceValue(func() error {
		return testproc.Program{Package: pkg, Dir: "csi", Tags: strings.Join(tags, ","), Static: true}.Build(path)
	}))
	must(t, once.(func() error)())
	return path
}

func driver(t testing.TB) string { return build(t, "blockhouse-csi", "./cmd/blockhouse-csi") }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func errOf[T any](_ T, err error) error { return err }

// refused requires an error with the given code and a next step.
func refused(t testing.TB, err error, want codes.Code) {
	t.Helper()
	if status.Code(err) != want || !strings.Contains(err.Error(), "; next: ") {
		t.Fatalf("got %v, want %v with a next step", err, want)
	}
	t.Log(status.Convert(err).Message())
}

// connect returns a connection whose calls wait until the plugin runs.
func connect(t testing.TB, dial func(context.Context, string) (net.Conn, error)) *grpc.ClientConn {
	t.Helper()
	const pause = 100 * time.Millisecond
	conn, err := grpc.NewClient("passthrough:///plugin", grpc.WithContextDialer(dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "waitForReady": true, "timeout": "180s"}]}`),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: patience,
			Backoff: backoff.Config{BaseDelay: pause, MaxDelay: pause, Multiplier: 1}}))
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

// longLeases keeps a busy machine from evicting storage nodes.
func longLeases(c *cluster.Cluster) {
	cluster.Profile("wan")(c)
	cluster.Config("[lease]\nttl = \"10s\"\n")(c)
}

func administer(t testing.TB, c *cluster.Cluster, command string) string {
	t.Helper()
	out, err := c.Leader().Command(t.Context(), "clusteradm "+command)
	if err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
	return out
}

// items returns a list as the administrator sees it.
func items[T any](t testing.TB, c *cluster.Cluster, path string) []T {
	t.Helper()
	l, err := api.Get[api.List[T]](t.Context(), c.Leader().API(), path)
	must(t, err)
	return l.Items
}

// count returns an error unless a list has the given length.
func count(t testing.TB, c *cluster.Cluster, path string, want int) error {
	t.Helper()
	if all := items[json.RawMessage](t, c, path); len(all) != want {
		return fmt.Errorf("%s has %d items, want %d: %.2000s", path, len(all), want, all)
	}
	return nil
}
