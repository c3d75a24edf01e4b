// Package objectstore stores named objects in a directory or in an S3 bucket.
package objectstore

import (
	"context"
	"errors"
	"io"
	"path/filepath"
)

// Store holds objects, whose names are relative paths with slashes. Calls may be concurrent.
type Store interface {
	// Put creates or replaces an object atomically and durably.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns an object. It returns ErrNotFound, or ErrTooLarge for more than limit bytes.
	Get(ctx context.Context, name string, limit int64) ([]byte, error)
	// List returns the objects and directories directly in dir, in any order. A directory that does
	// not exist is empty.
	List(ctx context.Context, dir string) ([]Entry, error)
	// Delete deletes an object durably, if it exists.
	Delete(ctx context.Context, name string) error
	// DeleteDir deletes a directory with its objects, if it exists.
	DeleteDir(ctx context.Context, dir string) error
}

// Entry is an object or a directory in a listing.
type Entry struct {
	Name string // the last element of the path
	Size int64  // bytes of an object
}

// Errors of Store.Get.
var (
	ErrNotFound = errors.New("the object does not exist")
	ErrTooLarge = errors.New("the object is larger than expected")
)

// Config describes a store. Neither credentials nor addresses are ever taken from the environment.
type Config struct {
	// Location is the absolute path of a directory, or http[s]://HOST[:PORT]/BUCKET[/PREFIX].
	Location  string `json:"location"`
	AccessKey string `json:"access_key,omitempty"`
	SecretKey string `json:"secret_key,omitempty"`
	Region    string `json:"region,omitempty"`
	CA        string `json:"ca,omitempty"` // PEM certificates that replace the system's
	// SessionToken belongs to temporary keys.
	SessionToken string `json:"session_token,omitempty"`
	// Proxy is the URL of the HTTP proxy for all requests.
	Proxy string `json:"proxy,omitempty"`
	// VirtualHosted sends the requests to BUCKET.HOST. Location has the same form without it.
	VirtualHosted bool `json:"virtual_hosted,omitempty"`
}

// IsDirectory reports whether the store is a directory.
func (c Config) IsDirectory() bool { return filepath.IsAbs(c.Location) }

// New validates c and returns its store, without accessing it.
func New(c Config) (Store, error) {
	if !c.IsDirectory() {
		return newBucket(c)
	}
	if c != (Config{Location: c.Location}) {
		return nil, errors.New("a directory takes no access key, secret key, region or CA, and no other setting of S3")
	}
	return newDirectory(filepath.Clean(c.Location)), nil
}

// readObject reads an object of the given size.
func readObject(r io.Reader, size, limit int64) ([]byte, error) {
	switch {
	case size < 0:
		return nil, errors.New("the server did not report the size of the object")
	case size > limit:
		return nil, ErrTooLarge
	}
	data := make([]byte, size)
	_, err := io.ReadFull(r, data)
	return data, err
}
