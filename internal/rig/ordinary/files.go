package ordinary

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// ResultsVariable is the environment variable that names the directory in which cases save their results.
const ResultsVariable = "OVERWEAVE_STORY_RESULTS"

// save writes the result to a file of its own, because the tests of several packages run at once.
func (r *result) save(dir string) error {
	file, err := os.CreateTemp(dir, "*.json")
	if err != nil {
		return err
	}

	err = json.NewEncoder(file).Encode(r)
	return errors.Join(err, file.Close())
}

// load reads all results in a directory.
func load(dir string) (map[Story][]*result, error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	results := map[Story][]*result{}
	for _, file := range files {
		data, err := os.ReadFile(filepath.Join(dir, file.Name()))
		if err != nil {
			return nil, err
		}

		r := new(result)
		if err := json.Unmarshal(data, r); err != nil {
			return nil, fmt.Errorf("decode result %s: %w", file.Name(), err)
		}
		results[r.Story] = append(results[r.Story], r)
	}
	return results, nil
}
