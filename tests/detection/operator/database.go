package main

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Database is the custom resource of crd.yaml.
type Database struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   DatabaseSpec   `json:"spec"`
	Status DatabaseStatus `json:"status,omitzero"`
}

type DatabaseSpec struct {
	Image    string `json:"image"`
	Replicas int32  `json:"replicas"`
}

type DatabaseStatus struct {
	// Settings is the generated name of the ConfigMap.
	Settings   string             `json:"settings,omitempty"`
	Conditions []metav1.Condition `json:"conditions,omitempty"`
}

type DatabaseList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []Database `json:"items"`
}

func addDatabaseTo(scheme *runtime.Scheme) {
	version := schema.GroupVersion{Group: "example.com", Version: "v1"}
	scheme.AddKnownTypes(version, &Database{}, &DatabaseList{})
	metav1.AddToGroupVersion(scheme, version)
}

func (db *Database) DeepCopy() *Database {
	clone := *db
	clone.ObjectMeta = *db.ObjectMeta.DeepCopy()
	clone.Status.Conditions = slices.Clone(db.Status.Conditions)
	return &clone
}

func (db *Database) DeepCopyObject() runtime.Object {
	return db.DeepCopy()
}

func (list *DatabaseList) DeepCopyObject() runtime.Object {
	clone := DatabaseList{TypeMeta: list.TypeMeta, ListMeta: *list.ListMeta.DeepCopy()}
	for _, db := range list.Items {
		clone.Items = append(clone.Items, *db.DeepCopy())
	}
	return &clone
}
