package webui

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"strconv"
	"strings"
)

//go:embed dist auth/*.css auth/*.js
var embedded embed.FS

// contentTypes does not depend on the machine's /etc/mime.types, unlike package mime.
var contentTypes = map[string]string{
	".css":  "text/css; charset=utf-8",
	".html": "text/html; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".json": "application/json",
	".png":  "image/png",
	".svg":  "image/svg+xml",
	".txt":  "text/plain; charset=utf-8",
}

// hashedName matches the name of a file that changes whenever its contents do.
var hashedName = regexp.MustCompile(`^/[a-z-]+-[A-Z0-9]{8}\.(js|css)$`)

const indexPath = "/index.html"

// file is an embedded file, ready to be served.
type file struct {
	plain, gzipped    []byte
	contentType, etag string
	immutable         bool
}

// loadFiles returns the embedded files by URL path.
func loadFiles() (map[string]*file, error) {
	files := map[string]*file{}
	err := fs.WalkDir(embedded, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		at := "/" + strings.TrimPrefix(name, "dist/")
		f := &file{contentType: contentTypes[path.Ext(name)], immutable: hashedName.MatchString(at)}
		if f.contentType == "" {
			return fmt.Errorf("%s has an unknown type", name)
		}
		if f.plain, err = embedded.ReadFile(name); err != nil {
			return err
		}
		var packed bytes.Buffer
		zw, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // the level is valid
		_, err = zw.Write(f.plain)
		err = errors.Join(err, zw.Close())
		sum := sha256.Sum256(f.plain)
		f.gzipped, f.etag, files[at] = packed.Bytes(), fmt.Sprintf(`W/"%x"`, sum[:8]), f
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("load the files of the web console: %w", err)
	}
	return files, nil
}

// serveFile serves an embedded file, or index.html for the path of a page.
func (h *handler) serveFile(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "The pages of the web console can only be read.", http.StatusMethodNotAllowed)
		return
	}
	f := h.files[r.URL.Path]
	switch {
	case f != nil && r.URL.Path != indexPath:
	case hashedName.MatchString(r.URL.Path), r.URL.Path == "/favicon.ico", strings.HasPrefix(r.URL.Path, "/auth/"):
		http.NotFound(w, r)
		return
	case tokenOf(r) == "":
		http.Redirect(w, r, "/login?next="+url.QueryEscape(r.URL.RequestURI()), http.StatusSeeOther)
		return
	default:
		f = h.files[indexPath]
	}
	f.serve(w, r)
}

func (f *file) serve(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Type", f.contentType)
	header.Set("Vary", "Accept-Encoding")
	header.Set("ETag", f.etag)
	if header.Set("Cache-Control", "no-cache"); f.immutable {
		header.Set("Cache-Control", "max-age=31536000, immutable")
	}
	if r.Header.Get("If-None-Match") == f.etag {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	body := f.plain
	if acceptsGzip(r) {
		body = f.gzipped
		header.Set("Content-Encoding", "gzip")
	}
	header.Set("Content-Length", strconv.Itoa(len(body)))
	_, _ = w.Write(body) // fails only if the browser is gone
}

func acceptsGzip(r *http.Request) bool {
	for item := range strings.SplitSeq(strings.ReplaceAll(r.Header.Get("Accept-Encoding"), " ", ""), ",") {
		if name, weight, weighted := strings.Cut(item, ";q="); name == "gzip" {
			q, _ := strconv.ParseFloat(weight, 64)
			return !weighted || q > 0
		}
	}
	return false
}
