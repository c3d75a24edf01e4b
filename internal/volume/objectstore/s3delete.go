package objectstore

import (
	"context"
	"net/http"
	"slices"

	"github.com/minio/minio-go/v7"
	"golang.org/x/sync/errgroup"
)

const (
	// batchSize is the number of objects that S3 deletes in one request at most.
	batchSize = 1000
	// parallelDeletes applies to a server that does not delete in batches.
	parallelDeletes = 8
)

// KeepsVersions reports whether a deletion from s has only added a delete marker, as in a bucket with
// versioning. A Store never deletes a version and never bypasses an object lock, because the bucket's
// owner relies on them against ransomware (SAFETY §10.14).
func KeepsVersions(s Store) bool {
	b, ok := s.(*bucket)
	return ok && b.versioned.Load()
}

// markerDetector notices delete markers, which the library does not report for a single deletion.
type markerDetector struct {
	http.RoundTripper
	bucket *bucket
}

func (d markerDetector) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := d.RoundTripper.RoundTrip(r)
	if err == nil && r.Method == http.MethodDelete && response.Header.Get("X-Amz-Delete-Marker") == "true" {
		d.bucket.versioned.Store(true)
	}
	return response, err
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	err := b.client.RemoveObject(ctx, b.name, b.key(name), minio.RemoveObjectOptions{})
	if minio.ToErrorResponse(err).Code != minio.NoSuchKey {
		return err
	}
	switch listed, err := b.lists(ctx, name); {
	case err != nil:
		return err
	case listed:
		return errListed
	}
	return nil
}

func (b *bucket) DeleteDir(ctx context.Context, dir string) error {
	entries, err := b.List(ctx, dir)
	if err != nil {
		return err
	}
	for batch := range slices.Chunk(entries, batchSize) {
		// Single deletions work on every server, and return the reason why an object cannot be deleted.
		deleted := b.deleteBatch(ctx, dir, batch)
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(parallelDeletes)
		for _, e := range batch {
			if name := dir + "/" + e.Name; !deleted[b.key(name)] {
				group.Go(func() error { return b.Delete(ctx, name) })
			}
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}
	return nil
}

// deleteBatch deletes objects with one request, and returns the keys whose deletion the server confirms.
func (b *bucket) deleteBatch(ctx context.Context, dir string, batch []Entry) map[string]bool {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	objects := make([]minio.ObjectInfo, len(batch))
	for i, e := range batch {
		objects[i].Key = b.key(dir + "/" + e.Name)
	}
	results, err := b.client.RemoveObjectsWithIter(ctx, b.name, slices.Values(objects), minio.RemoveObjectsOptions{})
	if err != nil {
		return nil
	}
	deleted := map[string]bool{}
	for result := range results {
		deleted[result.ObjectName] = result.Err == nil
		if result.DeleteMarker {
			b.versioned.Store(true)
		}
	}
	return deleted
}
