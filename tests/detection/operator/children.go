package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

const (
	passwordKey        = "password"
	checksumAnnotation = "example.com/password-checksum"
)

// childMeta returns the metadata of a child that has the name and namespace of its Database.
func childMeta(db *Database) metav1.ObjectMeta {
	return metav1.ObjectMeta{Namespace: db.Namespace, Name: db.Name, Labels: labelsOf(db)}
}

func labelsOf(db *Database) map[string]string {
	return map[string]string{nameLabel: db.Name, namespaceLabel: db.Namespace}
}

// ensureSecret returns the Secret, and whether this call has created it.
func (r *reconciler) ensureSecret(ctx context.Context, db *Database) (*corev1.Secret, bool, error) {
	key, secret := client.ObjectKeyFromObject(db), &corev1.Secret{}
	password := rand.Text()
	if r.bug == replacedPassword {
		remembered, _ := r.passwords.LoadOrStore(db.UID, password)
		password = remembered.(string)
	}
	data := map[string][]byte{passwordKey: []byte(password)}

	err := r.Get(ctx, key, secret)
	if apierrors.IsNotFound(err) {
		created := &corev1.Secret{ObjectMeta: childMeta(db), Data: data}
		if err := ctrl.SetControllerReference(db, created, r.Scheme()); err != nil {
			return nil, false, err
		}
		if err = r.Create(ctx, created); err == nil {
			return created, true, nil
		}
		if apierrors.IsAlreadyExists(err) {
			err = r.live.Get(ctx, key, secret)
		}
	}
	if err == nil && r.bug == replacedPassword && string(secret.Data[passwordKey]) != password {
		secret.Data = data
		err = r.Update(ctx, secret)
	}
	if err != nil {
		return nil, false, err
	}
	return secret, false, nil
}

func (r *reconciler) ensureDeployment(ctx context.Context, db *Database, secret *corev1.Secret) error {
	checksum := fmt.Sprintf("%x", sha256.Sum256(secret.Data[passwordKey]))
	deployment := &appsv1.Deployment{ObjectMeta: childMeta(db)}
	_, err := ctrl.CreateOrUpdate(ctx, r.Client, deployment, func() error {
		// Replacing the whole spec would undo kube-apiserver's defaults, and write on every pass.
		template := &deployment.Spec.Template
		if deployment.CreationTimestamp.IsZero() {
			deployment.Spec.Selector = &metav1.LabelSelector{MatchLabels: labelsOf(db)}
			template.Labels = labelsOf(db)
			source := &corev1.SecretEnvSource{}
			source.Name = secret.Name
			template.Spec.Containers = []corev1.Container{
				{Name: "database", EnvFrom: []corev1.EnvFromSource{{SecretRef: source}}},
			}
		}
		deployment.Spec.Replicas = new(db.Spec.Replicas)
		template.Spec.Containers[0].Image = db.Spec.Image
		metav1.SetMetaDataAnnotation(&template.ObjectMeta, checksumAnnotation, checksum)
		return ctrl.SetControllerReference(db, deployment, r.Scheme())
	})
	return err
}

// roleOf returns an empty ClusterRole with the name that belongs to a Database.
func roleOf(key client.ObjectKey) *rbacv1.ClusterRole {
	name := fmt.Sprintf("database:%s:%s", key.Namespace, key.Name)
	return &rbacv1.ClusterRole{ObjectMeta: metav1.ObjectMeta{Name: name}}
}

func databaseOfRole(_ context.Context, role client.Object) []ctrl.Request {
	labels := role.GetLabels()
	key := client.ObjectKey{Namespace: labels[namespaceLabel], Name: labels[nameLabel]}
	if key.Name == "" {
		return nil
	}
	return []ctrl.Request{{NamespacedName: key}}
}

// ensureRole creates the ClusterRole. A namespaced object cannot own it, hence the finalizer.
func (r *reconciler) ensureRole(ctx context.Context, db *Database) error {
	role := roleOf(client.ObjectKeyFromObject(db))
	_, err := ctrl.CreateOrUpdate(ctx, r.Client, role, func() error {
		role.Labels = labelsOf(db)
		role.Rules = []rbacv1.PolicyRule{{
			APIGroups:     []string{"example.com"},
			Resources:     []string{"databases"},
			ResourceNames: []string{db.Name},
			Verbs:         []string{"get"},
		}}
		return nil
	})
	return err
}

// deleteRole deletes the ClusterRole. If a stale cache or a late write makes it delete one that is
// still needed, the watch on ClusterRoles has it created again.
func (r *reconciler) deleteRole(ctx context.Context, key client.ObjectKey) error {
	return client.IgnoreNotFound(r.Delete(ctx, roleOf(key)))
}
