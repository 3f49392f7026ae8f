package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	pulumirpc "github.com/pulumi/pulumi/sdk/v3/proto/go"
	"github.com/pulumi/pulumi/sdk/v3/python/toolchain"
)

// GetProgramDependencies lists a project's Python packages for `pulumi about` and the update metadata. It reads the
// package metadata directly, because running pip would dominate the startup time.
func (h *host) GetProgramDependencies(
	call context.Context, request *pulumirpc.GetProgramDependenciesRequest,
) (*pulumirpc.GetProgramDependenciesResponse, error) {
	ctx, cancel := h.during(call)
	defer cancel()
	python, err := resolve(request.GetInfo())
	if err != nil {
		return nil, err
	}
	folders, err := sitePackages(ctx, python)
	if err != nil {
		return nil, err
	}
	packages, err := installedIn(folders, request.GetTransitiveDependencies())
	if err != nil {
		return nil, err
	}
	return &pulumirpc.GetProgramDependenciesResponse{Dependencies: packages}, nil
}

// GetRequiredPackages lists the plugins that the installed Python packages need, so that the engine can install
// them before the update.
func (h *host) GetRequiredPackages(
	call context.Context, request *pulumirpc.GetRequiredPackagesRequest,
) (*pulumirpc.GetRequiredPackagesResponse, error) {
	ctx, cancel := h.during(call)
	defer cancel()
	python, err := resolve(request.GetInfo())
	if err != nil {
		return nil, err
	}
	folder := request.GetInfo().GetProgramDirectory()
	if err := python.EnsureVenv(ctx, folder, false, true /*showOutput*/, os.Stderr, os.Stderr); err != nil {
		return nil, fmt.Errorf("preparing the virtualenv: %w", err)
	}
	folders, err := sitePackages(ctx, python)
	if err != nil {
		return nil, err
	}
	packages, err := installedIn(folders, true)
	if err != nil {
		return nil, err
	}
	hasPip := slices.ContainsFunc(packages, func(one *pulumirpc.DependencyInfo) bool { return one.Name == "pip" })
	if !hasPip || !usesPip(request.GetInfo()) {
		// Only a working pip is skipped. Otherwise, fail where the official host does, as for an outdated uv.lock.
		if _, err := python.ListPackages(ctx, true /*transitive*/); err != nil {
			return nil, fmt.Errorf("listing the Python packages: %w", err)
		}
	}
	response := &pulumirpc.GetRequiredPackagesResponse{}
	for _, one := range packages {
		manifest, err := manifestOf(one.Name, folders)
		if err != nil {
			return nil, err
		}
		if manifest.Resource {
			response.Packages = append(response.Packages, dependency(manifest, one))
		}
	}
	return response, nil
}

// usesPip returns whether the project selects pip, or selects nothing and has no lock file of another toolchain.
func usesPip(info *pulumirpc.ProgramInfo) bool {
	if selected, found := info.GetOptions().AsMap()["toolchain"]; found {
		return selected == "pip"
	}
	for folder := info.GetProgramDirectory(); ; folder = filepath.Dir(folder) {
		if exists(filepath.Join(folder, "uv.lock")) || exists(filepath.Join(folder, "poetry.lock")) {
			return false
		}
		if folder == filepath.Dir(folder) {
			return true
		}
	}
}

// sitePackages returns the directories from which Python imports packages, including those in PYTHONPATH.
func sitePackages(ctx context.Context, python toolchain.Toolchain) ([]string, error) {
	command, err := python.Command(ctx, "-c", "import sys; print(*sys.path, sep='\\n')")
	if err != nil {
		return nil, err
	}
	output, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("querying the site-packages directories: %w", err)
	}
	return strings.FieldsFunc(string(output), func(r rune) bool { return r == '\n' }), nil
}

// pluginManifest is the pulumi-plugin.json file of a Python package.
type pluginManifest struct {
	Resource         bool   `json:"resource"`
	Name             string `json:"name"`
	Version          string `json:"version"`
	Server           string `json:"server"`
	Parameterization *struct {
		Name    string `json:"name"`
		Version string `json:"version"`
		Value   []byte `json:"value"`
	} `json:"parameterization"`
}

// manifestOf reads the manifest of a package. Pulumi assumes that a package without one needs a plugin if its name
// starts with "pulumi-".
func manifestOf(name string, folders []string) (pluginManifest, error) {
	var manifest pluginManifest
	for _, folder := range folders {
		path := filepath.Join(folder, strings.ReplaceAll(name, "-", "_"), "pulumi-plugin.json")
		if content, err := os.ReadFile(path); err == nil {
			if err := json.Unmarshal(content, &manifest); err != nil {
				return manifest, fmt.Errorf("%s: %w", path, err)
			}
			return manifest, nil
		}
	}
	manifest.Resource = strings.HasPrefix(normalized(name), "pulumi-")
	return manifest, nil
}

var release = regexp.MustCompile(`^\d+\.\d+\.\d+$`)

// dependency returns the plugin of a package. For a prerelease it omits the version, which means any version.
func dependency(manifest pluginManifest, installed *pulumirpc.DependencyInfo) *pulumirpc.PackageDependency {
	required := &pulumirpc.PackageDependency{
		Kind:    "resource",
		Name:    manifest.Name,
		Version: manifest.Version,
		Server:  manifest.Server,
	}
	if required.Name == "" {
		required.Name = strings.TrimPrefix(normalized(installed.Name), "pulumi-")
	}
	if required.Version == "" {
		required.Version = release.FindString(installed.Version)
	}
	if given := manifest.Parameterization; given != nil {
		required.Parameterization = &pulumirpc.PackageParameterization{
			Name: given.Name, Version: given.Version, Value: given.Value,
		}
	}
	return required
}
