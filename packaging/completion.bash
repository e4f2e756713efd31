# Completions of ringfort for bash, with bash-completion.

_ringfort() {
  # shellcheck disable=SC2034 # _init_completion sets all four.
  local cur prev words cword choices
  _init_completion || return

  if [[ $cword -gt 1 && ${words[1]} == check ]]; then
    [[ $prev == --truncate-to-timestamp ]] && return
    [[ $cur == -* ]] || { _filedir; return; }
    choices='--fix --truncate-to-timestamp --help'
  elif [[ $cword -gt 1 && ${words[1]} =~ ^(cluster|import|backup|restore)$ ]]; then
    if [[ $cur == -* ]]; then
      local tool=("${words[1]}")
      [[ ${words[1]} == cluster && $cword -gt 2 ]] && tool+=("${words[2]}")
      choices=$("$1" "${tool[@]}" -h 2>/dev/null | sed -n 's/^ *\(-h, \)\?\(--[a-z-]*\).*/\2/p')
    elif [[ $prev == cluster ]]; then
      choices='create add remove rebalance move-back check'
    else
      _filedir
      return
    fi
  elif [[ $cur == -* ]]; then
    choices='--help --version --sentinel --backend @DIRECTIVES@'
  else
    case $prev in
      --dir | --tls-ca-cert-dir) _filedir -d; return ;;
      --*file | --include | --unixsocket | proxy | sentinel) _filedir; return ;;
      --appendfsync) choices='always everysec no' ;;
      --appendonly | --cluster-enabled | --daemonize | --protected-mode | --tls-cluster | --tls-replication) choices='yes no' ;;
      --backend) choices='cluster server group ring reads eject sentinels auth sentinel-auth timeout connections' ;;
      --http-enabled) choices='auto yes no' ;;
      --loglevel) choices='debug verbose notice warning nothing' ;;
      --maxmemory-policy)
        choices='noeviction allkeys-lru allkeys-lfu allkeys-random volatile-lru volatile-lfu volatile-random volatile-ttl' ;;
      --supervised) choices='auto systemd upstart no' ;;
      *)
        [[ $cword -eq 1 ]] || return
        _filedir
        [[ $1 == *-sentinel ]] || choices='backup check cluster help import proxy restore sentinel version' ;;
    esac
  fi
  mapfile -t -O "${#COMPREPLY[@]}" COMPREPLY < <(compgen -W "$choices" -- "$cur")
} && complete -F _ringfort ringfort ringfort-sentinel
