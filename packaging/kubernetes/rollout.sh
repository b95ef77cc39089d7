#!/bin/sh
# Replaces the pods that have an outdated template. The PodDisruptionBudget rejects an eviction that
# would take a second member down. Safe to interrupt and to repeat.
set -eu
namespace=${1:?usage: rollout.sh NAMESPACE [SECONDS_PER_POD]}
timeout_s=${2:-600} # enough to pull an image and to receive a snapshot

get() { kubectl -n "$namespace" get "$@"; }

# Fails if the budget has no room yet; exits on any other error.
evict() {
    eviction='{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$1'"}}'
    output=$(echo "$eviction" |
        kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - 2>&1) && return
    case $output in *TooManyRequests* | *NotFound*) return 1 ;; esac
    echo "$output" >&2
    exit 1
}

progress_s=$(date +%s)
while [ $(($(date +%s) - progress_s)) -lt "$timeout_s" ]; do
    fields='{.metadata.generation},{.status.observedGeneration},{.status.updateRevision}'
    fields="$fields,{.spec.replicas},{.status.updatedReplicas},{.status.availableReplicas}"
    status=$(get statefulset kvraft -o jsonpath="$fields")
    IFS=, read -r generation observed revision replicas updated available <<END
$status
END
    if [ "$generation" = "$observed" ]; then
        if [ "${updated:-0}" = "$replicas" ] && [ "$available" = "$replicas" ]; then
            echo "all pods are up to date and ready"
            exit 0
        fi
        fields='{.metadata.name},{.status.conditions[?(@.type=="Ready")].status}'
        outdated=$(get pods -l "app.kubernetes.io/name=kvraft,controller-revision-hash!=$revision" \
            -o jsonpath="{range .items[*]}$fields,{.metadata.deletionTimestamp} {end}")
        for pod in $outdated; do
            case $pod in
            *,*,?*) continue ;; # already terminating
            *,True,) [ "$available" = "$replicas" ] || continue ;;
            esac
            if evict "${pod%%,*}"; then
                echo "evicted ${pod%%,*}"
                progress_s=$(date +%s)
                break
            fi
        done
    fi
    sleep 1
done
echo "no progress for $timeout_s s: repair the pods that are not ready, then run this again" >&2
get pods -l app.kubernetes.io/name=kvraft >&2
exit 1
