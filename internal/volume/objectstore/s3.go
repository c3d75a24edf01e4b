package objectstore

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	// requestTime limits the transfer of one object, so that a dead connection is noticed.
	requestTime = 10 * time.Minute
	// attempts is low because callers report a failure to the user, and then retry themselves.
	attempts = 3
)

// bucket is a Store below a prefix of an existing S3 bucket.
type bucket struct {
	client       *minio.Client
	name, prefix string
	// versioned is set once a deletion has added a delete marker.
	versioned atomic.Bool
}

// errLocation does not quote the location, which may contain a secret by mistake.
var errLocation = errors.New("invalid location: must be the absolute path of a directory, " +
	"or https://HOST[:PORT]/BUCKET[/PREFIX] without credentials and query")

var (
	errProxy       = errors.New("invalid proxy: must be http[s]://HOST[:PORT] without credentials")
	errVirtualHost = errors.New("the location must name the bucket in its path, not in its host: " +
		"write https://HOST/BUCKET[/PREFIX], and pass --virtual-hosted if the server requires that addressing")
	errListed = errors.New("the server responds with 404 for an object that it lists")
)

// virtualHost matches the host names of buckets at providers whose endpoints are known.
var virtualHost = regexp.MustCompile(`(?i)\.(s3([.-][a-z0-9-]+){0,2}\.amazonaws\.com(\.cn)?|storage\.googleapis\.com)$`)

func newBucket(c Config) (Store, error) {
	u, err := url.Parse(c.Location)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil ||
		strings.ContainsAny(c.Location, "?#") || !fs.ValidPath(strings.Trim(u.Path, "/")) {
		return nil, errLocation
	}
	if virtualHost.MatchString(u.Hostname()) && !strings.Contains(u.Hostname(), ".vpce.") {
		return nil, errVirtualHost
	}
	b, secure := &bucket{}, u.Scheme == "https"
	b.name, b.prefix, _ = strings.Cut(strings.Trim(u.Path, "/"), "/")
	if err := s3utils.CheckValidBucketName(b.name); err != nil {
		return nil, fmt.Errorf("invalid bucket %.80q: %w", b.name, err)
	}
	if c.AccessKey == "" || c.SecretKey == "" {
		return nil, errors.New("an S3 location needs an access key and a secret key")
	}
	transport, err := newTransport(c, secure)
	if err != nil {
		return nil, err
	}
	options := &minio.Options{Creds: credentials.NewStaticV4(c.AccessKey, c.SecretKey, c.SessionToken),
		Secure: secure, Transport: markerDetector{transport, b}, Region: c.Region, MaxRetries: attempts}
	if c.VirtualHosted {
		options.BucketLookup = minio.BucketLookupDNS
	}
	b.client, err = minio.New(u.Host, options)
	if err != nil {
		return nil, fmt.Errorf("invalid location: %w", err)
	}
	b.client.SetS3EnableDualstack(false)
	return b, nil
}

func newTransport(c Config, secure bool) (*http.Transport, error) {
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	transport.Proxy = nil
	if c.Proxy != "" {
		u, err := url.Parse(c.Proxy)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" ||
			strings.TrimSuffix(c.Proxy, "/") != u.Scheme+"://"+u.Host {
			return nil, errProxy
		}
		transport.Proxy = http.ProxyURL(u)
	}
	if c.CA != "" {
		pool := x509.NewCertPool()
		if !secure || !pool.AppendCertsFromPEM([]byte(c.CA)) {
			return nil, errors.New("invalid CA: must be PEM certificates, for a location with https")
		}
		transport.TLSClientConfig.RootCAs = pool
	}
	return transport, nil
}

func (b *bucket) key(name string) string { return path.Join(b.prefix, name) }

func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	_, err := b.client.PutObject(ctx, b.name, b.key(name), bytes.NewReader(data), int64(len(data)),
		minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true})
	return err
}

// Get confirms each 404 with a listing, because the library reports NoSuchKey even for the error page of
// a proxy. An object that is listed counts as missing only if S3's own error document repeats that.
func (b *bucket) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	data, err := b.get(ctx, name, limit)
	if minio.ToErrorResponse(err).Code != minio.NoSuchKey {
		return data, err
	}
	switch listed, err := b.lists(ctx, name); {
	case err != nil:
		return nil, err
	case !listed:
		return nil, ErrNotFound
	}
	data, err = b.get(ctx, name, limit)
	switch response := minio.ToErrorResponse(err); {
	case response.Code != minio.NoSuchKey:
		return data, err
	case isDocument(response):
		return nil, ErrNotFound
	}
	return nil, errListed
}

// isDocument reports whether an error was parsed from the response, and not inferred from its status.
func isDocument(response minio.ErrorResponse) bool { return response.XMLName.Local == "Error" }

func (b *bucket) get(ctx context.Context, name string, limit int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	body, info, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.key(name), minio.GetObjectOptions{})
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return readObject(body, info.Size, limit)
}

// lists reports whether a listing shows an object.
func (b *bucket) lists(ctx context.Context, name string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	for object := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.key(name)}) {
		if object.Err != nil {
			return false, listError(object.Err)
		}
		if object.Key == b.key(name) {
			return true, nil
		}
	}
	return false, ctx.Err()
}

// listError explains the response of a server that takes the bucket's name for the key of an object.
func listError(err error) error {
	if response := minio.ToErrorResponse(err); response.Code == minio.NoSuchKey && isDocument(response) {
		return fmt.Errorf("the server responds to a listing with NoSuchKey; %w", errVirtualHost)
	}
	return err
}

func (b *bucket) List(ctx context.Context, dir string) (out []Entry, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(requestTime, cancel)
	defer silence.Stop()
	prefix := b.key(dir) + "/"
	for object := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix}) {
		if object.Err != nil {
			return nil, listError(object.Err)
		}
		silence.Reset(requestTime)
		if object.Key != prefix {
			out = append(out, Entry{Name: path.Base(object.Key), Size: object.Size})
		}
	}
	return out, ctx.Err() // a canceled listing ends early without an error
}
