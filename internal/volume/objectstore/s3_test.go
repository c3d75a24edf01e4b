package objectstore

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore/s3test"
)

// testBucket is a bucket in memory whose responses a test can replace.
type testBucket struct {
	s3test.Bucket
	url string

	mu        sync.Mutex
	intercept func(http.ResponseWriter, *http.Request) (handled bool)
	requests  map[string]int // by method
}

func newTestBucket(t *testing.T) (*testBucket, Store) {
	b := &testBucket{}
	b.set(nil)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.requests[r.Method]++
		if b.intercept == nil || !b.intercept(w, r) {
			b.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	b.url = server.URL
	return b, open(t, Config{Location: b.url + "/bucket/site"})
}

func open(t *testing.T, c Config) Store {
	c.AccessKey, c.SecretKey, c.Region = "a", "b", "r"
	store, err := New(c)
	must(t, err)
	return store
}

func (b *testBucket) set(intercept func(http.ResponseWriter, *http.Request) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.intercept, b.requests = intercept, map[string]int{}
}

func (b *testBucket) count(method string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.requests[method]
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestA404IsNoProofOfAbsence(t *testing.T) {
	b, store := newTestBucket(t)
	must(t, store.Put(t.Context(), "dir/object", []byte("data")))
	fail := func(times int, documented bool) {
		b.set(func(w http.ResponseWriter, r *http.Request) bool {
			if !strings.Contains(r.URL.Path, "/dir/") || times == 0 {
				return false
			}
			times--
			if documented {
				s3test.Fail(w, http.StatusNotFound, "NoSuchKey")
			} else {
				http.NotFound(w, r)
			}
			return true
		})
	}
	for _, documented := range []bool{false, true} {
		fail(1, documented)
		if data, err := store.Get(t.Context(), "dir/object", 4); err != nil || string(data) != "data" {
			t.Errorf("after one stray 404: %q, %v", data, err)
		}
		fail(100, documented)
		if _, err := store.Get(t.Context(), "dir/object", 4); err == nil || errors.Is(err, ErrNotFound) != documented {
			t.Errorf("a listed object with a lasting 404 (error document: %t): %v", documented, err)
		}
		if err := store.Delete(t.Context(), "dir/object"); err == nil {
			t.Error("an object that is still listed counts as deleted")
		}
		if _, err := store.Get(t.Context(), "dir/obj", 4); !errors.Is(err, ErrNotFound) {
			t.Errorf("a missing object: %v", err)
		}
		must(t, store.Delete(t.Context(), "dir/obj"))
	}
}

func TestDeletionsAreBatched(t *testing.T) {
	refuse := func(status int, methods string) func(http.ResponseWriter, *http.Request) bool {
		return func(w http.ResponseWriter, r *http.Request) bool {
			if strings.Contains(methods, r.Method) {
				s3test.Fail(w, status, "Refused")
			}
			return strings.Contains(methods, r.Method)
		}
	}
	for name, tc := range map[string]struct {
		objects, posts, deletes int
		intercept               func(http.ResponseWriter, *http.Request) bool
	}{
		"batches":                {batchSize + 1, 2, 0, nil},
		"server without batches": {3, 1, 3, refuse(http.StatusNotImplemented, "POST")},
	} {
		for _, versioned := range []bool{false, true} {
			b, store := newTestBucket(t)
			b.Versioned = versioned
			for i := range tc.objects {
				b.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, fmt.Sprint("/bucket/site/dir/", i), nil))
			}
			b.set(refuse(http.StatusForbidden, "POST DELETE"))
			if err := store.DeleteDir(t.Context(), "dir"); !IsRefusal(err) {
				t.Errorf("%s: a denied deletion returns %v", name, err)
			}
			b, store = newTestBucket(t) // canceled requests may still reach the first bucket
			b.Versioned = versioned
			for i := range tc.objects {
				b.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, fmt.Sprint("/bucket/site/dir/", i), nil))
			}
			b.set(tc.intercept)
			must(t, store.DeleteDir(t.Context(), "dir"))
			left, err := store.List(t.Context(), "dir")
			posts, deletes := b.count(http.MethodPost), b.count(http.MethodDelete)
			if err != nil || len(left) > 0 || posts != tc.posts || deletes != tc.deletes || KeepsVersions(store) != versioned {
				t.Errorf("%s: %d objects are left after %d batches and %d single deletions; keeps versions: %t; %v",
					name, len(left), posts, deletes, KeepsVersions(store), err)
			}
		}
	}
}

// The test server is the proxy, so the name of the S3 server is never resolved.
func TestProxySessionTokenAndVirtualHost(t *testing.T) {
	b, _ := newTestBucket(t)
	seen := make(chan string, 1)
	b.set(func(_ http.ResponseWriter, r *http.Request) bool {
		seen <- r.RequestURI + " " + r.Header.Get("X-Amz-Security-Token")
		return true
	})
	store := open(t, Config{Location: "http://s3.localhost/bucket/site", Proxy: b.url, SessionToken: "token", VirtualHosted: true})
	must(t, store.Put(t.Context(), "object", nil))
	if got, want := <-seen, "http://bucket.s3.localhost/site/object token"; got != want {
		t.Errorf("the proxy received %q, want %q", got, want)
	}
	for _, proxy := range []string{"proxy:3128", "ftp://proxy", "http://user:hunter2@proxy", "http://proxy/hunter2"} {
		_, err := New(Config{Location: b.url + "/bucket", AccessKey: "a", SecretKey: "b", Proxy: proxy})
		if !errors.Is(err, errProxy) {
			t.Errorf("%s: got %v", proxy, err)
		}
	}
}

func TestVirtualHostedURLIsNotMisread(t *testing.T) {
	for host, refused := range map[string]bool{"b.s3.amazonaws.com": true, "b.s3.eu-west-1.amazonaws.com": true,
		"a.b.s3-us-west-2.amazonaws.com": true, "b.storage.googleapis.com": true, "s3.eu-west-1.amazonaws.com": false,
		"bucket.vpce-1a.s3.us-east-1.vpce.amazonaws.com": false, "eu.s3.example.com": false} {
		_, err := New(Config{Location: "https://" + host + "/site", AccessKey: "a", SecretKey: "b"}) // sends no request
		if errors.Is(err, errVirtualHost) != refused {
			t.Errorf("%s: got %v", host, err)
		}
	}
	// Any other server with the bucket in its name takes the listing for a request for an object.
	b, store := newTestBucket(t)
	b.set(func(w http.ResponseWriter, _ *http.Request) bool {
		s3test.Fail(w, http.StatusNotFound, "NoSuchKey")
		return true
	})
	if _, err := store.Get(t.Context(), "object", 1); !errors.Is(err, errVirtualHost) {
		t.Errorf("got %v", err)
	}
}
