package transfer

import (
	"bytes"
	"encoding/json"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/volume/diskimage"
)

func TestMain(m *testing.M) {
	// A server that has refused an upload lingers for half a second, which is longer than goleak waits.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("net/http.(*conn).closeWriteAndWait"))
}

// flakyNode serves one volume. It drops the connection at the first attempt of each data request.
type flakyNode struct {
	mu        sync.Mutex
	disk      []byte
	allocated []api.ByteRange
	refuseAt  int // an offset at which every request fails, unless it is 0
	tried     map[string]bool
	moved     int // bytes
}

func (n *flakyNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	off, _ := strconv.Atoi(r.FormValue("offset"))
	length, _ := strconv.Atoi(r.FormValue("length"))
	n.mu.Lock()
	defer n.mu.Unlock()
	switch what := path.Base(r.URL.Path); {
	case what == "allocated":
		_ = json.NewEncoder(w).Encode(api.ByteRanges{Ranges: n.allocated})
	case what != "data":
		_ = json.NewEncoder(w).Encode(api.Export{Size: int64(len(n.disk)), BlockSize: 512}) // also decodes as api.Volume
	case off > 0 && off == n.refuseAt:
		w.WriteHeader(api.CodeRefused.HTTP())
		_ = json.NewEncoder(w).Encode(api.ErrorBody{Error: &api.Error{Code: api.CodeRefused}})
	case !n.tried[r.RequestURI]:
		n.tried[r.RequestURI] = true
		panic(http.ErrAbortHandler)
	default:
		n.moved += copy(n.disk[off:], body) + length
		_, _ = w.Write(n.disk[off:][:length])
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (n *flakyNode) client(t *testing.T) Client {
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	must(t, err)
	n.tried = map[string]bool{}
	server := &http.Server{Handler: n}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	return Client{API: api.Dial(l.Addr().String()), Timeout: time.Minute}
}

// sample has about 5 MiB of data in 20 MiB.
func sample() (disk []byte, allocated []api.ByteRange) {
	disk = make([]byte, 20<<20+512)
	allocated = []api.ByteRange{{Offset: 512, Length: 512}, {Offset: 4096, Length: 5 << 20}, {Offset: 20<<20 - 512, Length: 1024}}
	for _, r := range allocated {
		_, _ = rand.NewChaCha8([32]byte{}).Read(disk[r.Offset:][:r.Length])
	}
	return disk, allocated
}

// check verifies the result of a transfer of the sample.
func (n *flakyNode) check(t *testing.T, err error, got []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if want, _ := sample(); n.refuseAt == 0 && (err != nil || !bytes.Equal(got, want) || n.moved > 6<<20) {
		t.Errorf("error %v, equal %t, %d bytes transferred", err, bytes.Equal(got, want), n.moved)
	}
	if n.refuseAt != 0 && (err == nil || api.AsError(err).Code != api.CodeRefused) {
		t.Errorf("a refused request resulted in %v", err)
	}
}

func TestExport(t *testing.T) {
	for _, refuseAt := range []int{0, 2 << 20} {
		n := &flakyNode{refuseAt: refuseAt}
		n.disk, n.allocated = sample()
		s, err := n.client(t).Open(t.Context(), api.ExportCreate{})
		must(t, err)
		var out bytes.Buffer
		err = s.CopyTo(t.Context(), diskimage.NewStreamWriter(&out, s.Size), func(int64) {})
		n.check(t, err, out.Bytes())
		must(t, s.Close())
	}
}

func TestImport(t *testing.T) {
	disk, _ := sample()
	file := filepath.Join(t.TempDir(), "disk.raw")
	must(t, os.WriteFile(file, disk, 0o600))
	image, err := diskimage.Open(file, "")
	must(t, err)
	defer image.Close()
	for _, refuseAt := range []int{0, 2 << 20} {
		n := &flakyNode{refuseAt: refuseAt, disk: make([]byte, len(disk))}
		m, err := n.client(t).BeginImport(t.Context(), api.ImportCreate{})
		must(t, err)
		n.check(t, m.Fill(t.Context(), image, func(int64) {}), n.disk)
	}
}
