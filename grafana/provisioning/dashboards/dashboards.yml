apiVersion: 1

providers:
  - name: bitacora
    folder: bitacora
    folderUid: bitacora
    type: file
    # grafana/generate.py generates the dashboards, so edits in the browser would be lost.
    disableDeletion: true
    allowUiUpdates: false
    updateIntervalSeconds: 30
    options:
      path: /var/lib/grafana/dashboards
      foldersFromFilesStructure: false
