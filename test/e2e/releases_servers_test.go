package e2e

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// These values belong to the servers that a stored cluster contacts.
const (
	releaseBucket, releaseAccessKey, releaseS3Secret = "backups", "RELEASEACCESSKEY", "s3-secret-of-the-release"
	releaseHookPath, releaseHookToken                = "/hook-of-the-release", "token-of-the-release"
)

// externalAddress returns the address of the S3 server and the webhook of a stored cluster.
func externalAddress(s stored) string { return s.Network + ".9:9000" }

// serveExternal runs the S3 server and the webhook of a stored cluster until the test ends. Both
// refuse a request that was made without the right secret. The objects are files under s3Dir.
func serveExternal(t *testing.T, s stored, s3Dir string) {
	t.Helper()
	mux := http.NewServeMux()
	mux.Handle("/"+releaseBucket+"/{key...}", fakeBucket(s3Dir))
	mux.HandleFunc("POST "+releaseHookPath, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+releaseHookToken {
			w.WriteHeader(http.StatusForbidden)
		}
	})
	l, err := net.Listen("tcp", externalAddress(s))
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: mux, ReadHeaderTimeout: time.Minute}
	stopped := make(chan error)
	go func() { stopped <- server.Serve(l) }()
	t.Cleanup(func() {
		_ = server.Close()
		if err := <-stopped; !errors.Is(err, http.ErrServerClosed) {
			t.Error(err)
		}
	})
}

// fakeBucket is a directory that is served as an S3 bucket.
type fakeBucket string

func (b fakeBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	fail := func(status int, code string) {
		w.WriteHeader(status)
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%[1]s</Message></Error>", code)
	}
	file := filepath.Join(string(b), r.PathValue("key"))
	var err error
	switch {
	case !signedWithReleaseKeys(r):
		fail(http.StatusForbidden, "SignatureDoesNotMatch")
	case r.URL.Query().Has("list-type"):
		err = b.list(w, r.URL.Query().Get("prefix"))
	case r.Method == http.MethodPut:
		err = putObject(r, file)
	case r.Method == http.MethodDelete:
		if err = os.RemoveAll(file); err == nil {
			w.WriteHeader(http.StatusNoContent)
		}
	default:
		if _, err := os.Stat(file); err != nil {
			fail(http.StatusNotFound, "NoSuchKey")
			return
		}
		http.ServeFile(w, r, file)
	}
	if err != nil {
		fail(http.StatusInternalServerError, "InternalError")
	}
}

func (b fakeBucket) list(w io.Writer, prefix string) error {
	type object struct {
		Key  string
		Size int64
	}
	var result struct {
		XMLName  xml.Name `xml:"ListBucketResult"`
		Contents []object
	}
	entries, err := os.ReadDir(filepath.Join(string(b), prefix))
	if err != nil && !os.IsNotExist(err) {
		return err
	}
	for _, e := range entries {
		if info, err := e.Info(); err == nil && !e.IsDir() {
			result.Contents = append(result.Contents, object{prefix + e.Name(), info.Size()})
		}
	}
	return xml.NewEncoder(w).Encode(result)
}

func putObject(r *http.Request, file string) error {
	var body io.Reader = r.Body
	if strings.HasPrefix(r.Header.Get("X-Amz-Content-Sha256"), "STREAMING-") {
		body = httputil.NewChunkedReader(body)
	}
	data, err := io.ReadAll(body)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	return os.WriteFile(file, data, 0o600)
}

var s3Authorization = regexp.MustCompile(`^AWS4-HMAC-SHA256 Credential=` + releaseAccessKey +
	`/([^,]+), ?SignedHeaders=([^,]+), ?Signature=(\w+)$`)

// signedWithReleaseKeys reports whether the request has a valid AWS Signature Version 4.
func signedWithReleaseKeys(r *http.Request) bool {
	m := s3Authorization.FindStringSubmatch(r.Header.Get("Authorization"))
	if m == nil {
		return false
	}
	scope, signedHeaders, signature := m[1], m[2], m[3]
	header := r.Header.Clone()
	header.Set("Host", r.Host)
	lines := []string{r.Method, r.URL.EscapedPath(), strings.ReplaceAll(r.URL.Query().Encode(), "+", "%20")}
	for name := range strings.SplitSeq(signedHeaders, ";") {
		lines = append(lines, name+":"+header.Get(name))
	}
	lines = append(lines, "", signedHeaders, header.Get("X-Amz-Content-Sha256"))
	text := fmt.Sprintf("AWS4-HMAC-SHA256\n%s\n%s\n%x", header.Get("X-Amz-Date"), scope,
		sha256.Sum256([]byte(strings.Join(lines, "\n"))))
	key := []byte("AWS4" + releaseS3Secret)
	for _, part := range append(strings.Split(scope, "/"), text) {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(part))
		key = mac.Sum(nil)
	}
	return fmt.Sprintf("%x", key) == signature
}
