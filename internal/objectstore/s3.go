package objectstore

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"golang.org/x/sync/errgroup"
)

const (
	// requestTime limits the transfer of one object, so that a dead connection is noticed.
	requestTime = 10 * time.Minute
	// attempts is low because callers report a failure to the user, and then retry themselves.
	attempts        = 3
	parallelDeletes = 8
)

// bucket is a Store below a prefix of an existing S3 bucket.
type bucket struct {
	client       *minio.Client
	name, prefix string
}

// errLocation does not quote the location, which may contain a secret by mistake.
var errLocation = errors.New("invalid location: must be the absolute path of a directory, " +
	"or https://HOST[:PORT]/BUCKET[/PREFIX] without credentials and query")

func newBucket(c Config) (Store, error) {
	u, err := url.Parse(c.Location)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil ||
		strings.ContainsAny(c.Location, "?#") || !fs.ValidPath(strings.Trim(u.Path, "/")) {
		return nil, errLocation
	}
	b, secure := &bucket{}, u.Scheme == "https"
	b.name, b.prefix, _ = strings.Cut(strings.Trim(u.Path, "/"), "/")
	if err := s3utils.CheckValidBucketName(b.name); err != nil {
		return nil, fmt.Errorf("invalid bucket %.80q: %w", b.name, err)
	}
	if c.AccessKey == "" || c.SecretKey == "" {
		return nil, errors.New("an S3 location needs an access key and a secret key")
	}
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	transport.Proxy = nil
	if c.CA != "" {
		pool := x509.NewCertPool()
		if !secure || !pool.AppendCertsFromPEM([]byte(c.CA)) {
			return nil, errors.New("invalid CA: must be PEM certificates, for a location with https")
		}
		transport.TLSClientConfig.RootCAs = pool
	}
	b.client, err = minio.New(u.Host, &minio.Options{Creds: credentials.NewStaticV4(c.AccessKey, c.SecretKey, ""),
		Secure: secure, Transport: transport, Region: c.Region, MaxRetries: attempts})
	if err != nil {
		return nil, fmt.Errorf("invalid location: %w", err)
	}
	b.client.SetS3EnableDualstack(false)
	return b, nil
}

func (b *bucket) key(name string) string { return path.Join(b.prefix, name) }

func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	_, err := b.client.PutObject(ctx, b.name, b.key(name), bytes.NewReader(data), int64(len(data)),
		minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true})
	return err
}

func (b *bucket) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	body, info, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.key(name), minio.GetObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil, ErrNotFound
	}
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return readObject(body, info.Size, limit)
}

func (b *bucket) List(ctx context.Context, dir string) (out []Entry, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(requestTime, cancel)
	defer silence.Stop()
	prefix := b.key(dir) + "/"
	for object := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix}) {
		if object.Err != nil {
			return nil, object.Err
		}
		silence.Reset(requestTime)
		if object.Key != prefix {
			out = append(out, Entry{Name: path.Base(object.Key), Size: object.Size})
		}
	}
	return out, ctx.Err() // a canceled listing ends early without an error
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	return b.client.RemoveObject(ctx, b.name, b.key(name), minio.RemoveObjectOptions{})
}

func (b *bucket) DeleteDir(ctx context.Context, dir string) error {
	entries, err := b.List(ctx, dir)
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelDeletes)
	for _, e := range entries {
		group.Go(func() error { return b.Delete(ctx, dir+"/"+e.Name) })
	}
	return group.Wait()
}
