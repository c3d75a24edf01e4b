// Package s3test provides an S3 bucket in memory for tests. It does not check signatures.
package s3test

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Bucket is an http.Handler that serves one bucket with path-style addressing, under any name.
type Bucket struct {
	// Versioned makes each deletion report a delete marker.
	Versioned bool

	mu      sync.Mutex
	objects map[string][]byte
}

// Fail responds with an error document of S3.
func Fail(w http.ResponseWriter, status int, code string) {
	http.Error(w, fmt.Sprintf("<Error><Code>%s</Code><Message>%[1]s</Message></Error>", code), status)
}

// ServeHTTP implements http.Handler.
func (b *Bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		Fail(w, http.StatusBadRequest, "IncompleteBody")
		return
	}
	_, key, _ := strings.Cut(r.URL.Path[1:], "/")
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.objects == nil {
		b.objects = map[string][]byte{}
	}
	switch object, exists := b.objects[key]; {
	case r.Method == http.MethodPut && strings.HasPrefix(r.Header.Get("X-Amz-Content-Sha256"), "STREAMING"):
		b.objects[key] = withoutChunkSignatures(body)
	case r.Method == http.MethodPut:
		b.objects[key] = body
	case r.Method == http.MethodDelete:
		delete(b.objects, key)
		w.Header().Set("X-Amz-Delete-Marker", strconv.FormatBool(b.Versioned))
		w.WriteHeader(http.StatusNoContent)
	case r.Method == http.MethodPost:
		b.deleteBatch(w, body)
	case key == "":
		b.list(w, r.URL.Query().Get("prefix"))
	case exists:
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		w.Header().Set("Content-Length", strconv.Itoa(len(object)))
		_, _ = w.Write(object)
	default:
		Fail(w, http.StatusNotFound, "NoSuchKey")
	}
}

func (b *Bucket) deleteBatch(w http.ResponseWriter, body []byte) {
	var request struct {
		Keys []string `xml:"Object>Key"`
	}
	if xml.Unmarshal(body, &request) != nil || len(request.Keys) > 1000 {
		Fail(w, http.StatusBadRequest, "MalformedXML")
		return
	}
	fmt.Fprint(w, "<DeleteResult>")
	for _, key := range request.Keys {
		delete(b.objects, key)
		fmt.Fprintf(w, "<Deleted><Key>%s</Key><DeleteMarker>%t</DeleteMarker></Deleted>", key, b.Versioned)
	}
	fmt.Fprint(w, "</DeleteResult>")
}

func (b *Bucket) list(w io.Writer, prefix string) {
	fmt.Fprint(w, "<ListBucketResult>")
	listed := map[string]bool{}
	for _, key := range slices.Sorted(maps.Keys(b.objects)) {
		rest, below := strings.CutPrefix(key, prefix)
		switch dir, _, nested := strings.Cut(rest, "/"); {
		case !below || listed[dir]:
		case nested:
			listed[dir] = true
			fmt.Fprintf(w, "<CommonPrefixes><Prefix>%s/</Prefix></CommonPrefixes>", prefix+dir)
		default:
			fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size></Contents>", key, len(b.objects[key]))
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
