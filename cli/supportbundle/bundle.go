// Package supportbundle collects the information that a bug report needs into one archive. The
// archive contains names and addresses, but no secrets and no data of volumes.
package supportbundle

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

// Source provides one file of a bundle.
type Source struct {
	// Name is the path of the file below the bundle's directory.
	Name string
	// Read returns the content. It may return partial content together with an error.
	Read func(ctx context.Context) ([]byte, error)
}

// MissingFile is the name of the file that lists the sources that failed, with the reasons.
const MissingFile = "missing.txt"

// concurrentSources is high enough that a daemon that hangs delays the bundle by only a few
// timeouts.
const concurrentSources = 16

// Write reads all sources, each within timeout, and writes them to w as a compressed tar archive
// with the single directory dir. A source that fails does not fail the bundle, because a bundle is
// needed most when the node is broken. Write returns the names of those sources.
func Write(ctx context.Context, w io.Writer, dir string, now time.Time, timeout time.Duration,
	sources []Source) (missing []string, err error) {
	contents, failures := make([][]byte, len(sources)), make([]error, len(sources))
	var readers errgroup.Group
	readers.SetLimit(concurrentSources)
	for i, s := range sources {
		readers.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			contents[i], failures[i] = s.Read(ctx)
			return nil
		})
	}
	if err := errors.Join(readers.Wait(), ctx.Err()); err != nil {
		return nil, err
	}

	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	add := func(name string, content []byte) error {
		if len(content) == 0 {
			return nil
		}
		header := tar.Header{Name: dir + "/" + name, Mode: 0o600, Size: int64(len(content)), ModTime: now}
		if err := archive.WriteHeader(&header); err != nil {
			return err
		}
		_, err := archive.Write(content)
		return err
	}
	var reasons strings.Builder
	for i, s := range sources {
		if failures[i] != nil {
			missing = append(missing, s.Name)
			fmt.Fprintf(&reasons, "%s: %v\n", s.Name, failures[i])
		}
		if err := add(s.Name, contents[i]); err != nil {
			return nil, err
		}
	}
	if err := add(MissingFile, []byte(reasons.String())); err != nil {
		return nil, err
	}
	return missing, errors.Join(archive.Close(), compressed.Close())
}
