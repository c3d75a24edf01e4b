// Command ociimage writes the container image of the CSI driver as an OCI archive, with one static
// binary for each architecture. The same binaries always give the same bytes.
//
//	ociimage OUTPUT VERSION BINARY...
package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"debug/elf"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

const (
	entrypoint = "blockhouse-csi"
	// hostPath is where the node plugin finds the host's tools.
	hostPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

	indexType    = "application/vnd.oci.image.index.v1+json"
	manifestType = "application/vnd.oci.image.manifest.v1+json"
	configType   = "application/vnd.oci.image.config.v1+json"
	layerType    = "application/vnd.oci.image.layer.v1.tar+gzip"
)

var architectures = map[elf.Machine]string{elf.EM_X86_64: "amd64", elf.EM_AARCH64: "arm64"}

type object = map[string]any

// files maps the paths in an archive to their contents.
type files map[string][]byte

func main() {
	err := errors.New("usage: ociimage OUTPUT VERSION BINARY [BINARY]")
	if len(os.Args) > 3 {
		err = write(os.Args[1], os.Args[2], os.Args[3:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "ociimage:", err)
		os.Exit(1)
	}
}

func write(output, version string, binaries []string) error {
	layout := files{"oci-layout": encode(object{"imageLayoutVersion": "1.0.0"})}
	var images []object
	for _, path := range binaries {
		image, err := layout.addImage(path, version)
		if err != nil {
			return fmt.Errorf("add %s: %w", path, err)
		}
		images = append(images, image)
	}
	all := layout.addBlob(indexType, index(images...))
	all["annotations"] = object{"org.opencontainers.image.ref.name": "latest"}
	layout["index.json"] = index(all)
	archive, err := layout.archive(0o644)
	if err != nil {
		return err
	}
	return durable.WriteFile(output, archive, 0o644)
}

// addImage adds the image with one binary, and returns its descriptor.
func (f files) addImage(path, version string) (object, error) {
	program, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	arch, err := architecture(program)
	if err != nil {
		return nil, err
	}
	layer, err := files{entrypoint: program}.archive(0o755)
	if err != nil {
		return nil, err
	}
	var compressed bytes.Buffer
	z := gzip.NewWriter(&compressed)
	_, err = z.Write(layer)
	if err = errors.Join(err, z.Close()); err != nil {
		return nil, err
	}
	config := encode(object{"architecture": arch, "os": "linux",
		"rootfs": object{"type": "layers", "diff_ids": []string{digest(layer)}},
		"config": object{"Entrypoint": []string{"/" + entrypoint}, "Env": []string{hostPath},
			"Labels": object{"org.opencontainers.image.version": version}}})
	image := f.addBlob(manifestType, encode(object{"schemaVersion": 2, "mediaType": manifestType,
		"config": f.addBlob(configType, config), "layers": []object{f.addBlob(layerType, compressed.Bytes())}}))
	image["platform"] = object{"architecture": arch, "os": "linux"}
	return image, nil
}

// architecture returns the architecture of a binary that can run in an otherwise empty image.
func architecture(program []byte) (string, error) {
	e, err := elf.NewFile(bytes.NewReader(program))
	switch {
	case err != nil:
		return "", err
	case slices.ContainsFunc(e.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }):
		return "", errors.New("the binary is not static: build it with CGO_ENABLED=0")
	case architectures[e.Machine] == "":
		return "", fmt.Errorf("unsupported architecture %v: must be amd64 or arm64", e.Machine)
	}
	return architectures[e.Machine], nil
}

// addBlob adds content, and returns its descriptor.
func (f files) addBlob(mediaType string, content []byte) object {
	d := digest(content)
	f["blobs/"+strings.Replace(d, ":", "/", 1)] = content
	return object{"mediaType": mediaType, "digest": d, "size": len(content)}
}

// archive returns a tar archive without times and owners.
func (f files) archive(mode int64) ([]byte, error) {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: mode, Size: int64(len(f[name]))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(f[name]); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return out.Bytes(), err
}

func index(manifests ...object) []byte {
	return encode(object{"schemaVersion": 2, "mediaType": indexType, "manifests": manifests})
}

func digest(content []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(content)) }

func encode(o object) []byte {
	b, err := json.Marshal(o)
	if err != nil {
		panic(err) // the objects have only strings and integers
	}
	return b
}
