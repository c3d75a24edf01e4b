package objectstore

import (
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestInvalidConfigs(t *testing.T) {
	const server = "http://127.0.0.1:1"
	t.Setenv("AWS_ACCESS_KEY_ID", "ignored")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "ignored")
	configs := []Config{{Location: server + "/bucket"}, {Location: server + "/bucket", AccessKey: "a", SecretKey: "b", CA: "x"}}
	for _, location := range []string{"", "relative", "/directory", "s3://bucket", server, server + "/bucket/../x",
		server + "/bucket?hunter2", "http://user:hunter2@127.0.0.1:1/bucket", "http:///bucket"} {
		configs = append(configs, Config{Location: location, AccessKey: "a", SecretKey: "b"})
	}
	for _, c := range configs {
		if _, err := New(c); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

// A missing directory must neither be created nor look like an empty one.
func TestMissingDirectory(t *testing.T) {
	d := newDirectory(filepath.Join(t.TempDir(), "unmounted"))
	putErr := d.Put(t.Context(), "a/b", nil)
	_, getErr := d.Get(t.Context(), "a/b", 1)
	_, listErr := d.List(t.Context(), "a")
	for i, err := range []error{putErr, getErr, listErr, d.Delete(t.Context(), "a/b")} {
		if !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("call %d: got %v", i, err)
		}
	}
}

func TestReplacedDirectory(t *testing.T) {
	root := t.TempDir()
	d := newDirectory(root)
	if err := errors.Join(d.Put(t.Context(), "a/b", nil), os.Rename(root, root+".away"), os.Mkdir(root, 0o700)); err != nil {
		t.Fatal(err)
	}
	if err := d.Put(t.Context(), "a/c", nil); err == nil {
		t.Error("wrote into the empty mount point")
	}
}

// Callers take ErrNotFound and short data for damage, so no fault of the server may look like either.
func TestS3Faults(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Last-Modified", time.Unix(0, 0).UTC().Format(http.TimeFormat))
		switch name := strings.TrimPrefix(r.URL.Path, "/bucket/prefix/"); name {
		case "whole", "cut":
			w.Header().Set("Content-Length", "5")
			fmt.Fprint(w, name)
		case "/bucket/":
			if r.URL.Query().Get("prefix") != "prefix/NoSuchKey" {
				w.WriteHeader(http.StatusNotFound)
			}
			fmt.Fprint(w, "<ListBucketResult></ListBucketResult>")
		default:
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", name)
		}
	}))
	defer server.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	store, err := New(Config{Location: server.URL + "/bucket/prefix/", AccessKey: "a", SecretKey: "b", Region: "r", CA: string(ca)})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"whole", "cut", "NoSuchKey", "NoSuchBucket"} {
		if _, err := store.Get(t.Context(), name, 5); (err == nil) != (name == "whole") ||
			errors.Is(err, ErrNotFound) != (name == "NoSuchKey") {
			t.Errorf("%s: got %v", name, err)
		}
	}
	if _, err := store.Get(t.Context(), "whole", 4); !errors.Is(err, ErrTooLarge) {
		t.Errorf("object above the limit: got %v", err)
	}
	if _, err := store.List(t.Context(), "dir"); err == nil {
		t.Error("a failed listing looks empty")
	}
}
